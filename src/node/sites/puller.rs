//! Pulls one bucket from one site, page by page.
//!
//! ```text
//! changes ─▶ compare digests ─▶ note epoch and purge numbers ─▶ fetch ─▶ merge at quorum ─▶ move the position
//!                                           ▲                                 │
//!                                           └───── a purge came between ──────┘
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep};

use super::{LOCAL_TIMEOUT, Sharing};
use crate::coordinator::{PulledMergeError, PurgeNumbers};
use crate::layout::Layout;
use crate::links::sites_of;
use crate::operation::{ReplicationAsk, ReplicationResponse, SiteFailure};
use crate::runtime::instruments::PlantedBug;
use starling_api::replication::{Base64Key, DigestsPage, KeyDigest, MOST_KEYS};
use starling_peer::messages::Request;
use starling_protocol::cluster::sites::Site;
use starling_protocol::pull::{PullId, PullTrouble, PulledPage};
use starling_types::KeyPath;

const RETRY_AFTER: Duration = Duration::from_millis(500);

/// How many consecutive times purges may force a fetch to be repeated. After that, the attempt fails.
const MOST_REFETCHES: u32 = 8;

pub(super) struct Puller {
    sharing: Arc<Sharing>,
    id: PullId,
    /// How many records are asked for at once. Failures lower it, so that a slow link still makes progress.
    fetch_size: usize,
}

impl Puller {
    pub fn new(sharing: &Arc<Sharing>, id: PullId) -> Self {
        Self { sharing: Arc::clone(sharing), id, fetch_size: MOST_KEYS }
    }

    /// Pulls until the node stops, another node is the puller, or the pull has ended.
    pub async fn run(mut self) {
        let phase = self.sharing.parts.runtime.phase();
        let pulling = async {
            while let Some((layout, site)) = self.assignment() {
                self.attempt(&layout, &site).await;
            }
        };
        tokio::select! {
            biased;
            () = phase.wait_for(|phase| phase.is_over()) => {}
            () = pulling => {}
        }
    }

    fn assignment(&self) -> Option<(Arc<Layout>, Site)> {
        let layout = self.sharing.parts.layout.serving().ok()?;
        let pulls = self.sharing.links.pulls_of(&layout, &self.id.bucket);
        let site = pulls.into_iter().find(|pull| pull.id == self.id)?.site.clone();
        (self.sharing.links.puller_of(&layout, &self.id).id == layout.this().id)
            .then_some((layout, site))
    }

    /// Pulls one page in one epoch, and notes the outcome.
    async fn attempt(&mut self, layout: &Layout, site: &Site) {
        let (sharing, id) = (Arc::clone(&self.sharing), self.id.clone());
        let (notes, asked_at) = (&sharing.links.notes, sharing.parts.runtime.clock.steady());
        let note = notes.get(&id);
        let pulled = async {
            let (changes, page) = self.next_page(layout, site, note.position.clone()).await?;
            if sharing.has(PlantedBug::PositionStoredFirst) {
                notes.offer(id.clone(), note.clone().after_page(page.clone()), asked_at);
            }
            self.take(layout, site, changes).await.map(|()| page)
        };
        match pulled.await {
            Ok(page) => notes.offer(id, note.after_page(page), asked_at),
            Err(_) if sharing.parts.layout.is_past(&layout.stamp) => {}
            Err(trouble) => {
                let was_failing = matches!(note.trouble, Some((PullTrouble::Failing(_), _)));
                if let (PullTrouble::Failing(error), false) = (&trouble, was_failing) {
                    tracing::warn!(bucket = %id.bucket, site = %id.cluster, error, "a pull from another site fails, and is retried");
                }
                notes.offer(id, note.after_failure(trouble), asked_at);
                sleep(RETRY_AFTER).await;
            }
        }
    }

    async fn next_page(
        &self,
        layout: &Layout,
        site: &Site,
        since: Option<String>,
    ) -> Result<(Vec<KeyDigest>, PulledPage), PullTrouble> {
        let response = self.ask(layout, site, ReplicationAsk::Changes { since }).await?;
        let has_same_sites = response.sites == sites_of(layout, &self.id.bucket);
        let DigestsPage { changes, next, reset, copying, caught_up } =
            response.page.ok_or_else(wrong_response)?;
        Ok((
            changes,
            PulledPage {
                next,
                is_reset: reset,
                is_copying: copying,
                is_caught_up: caught_up,
                has_same_sites,
            },
        ))
    }

    /// Returns once a write quorum has the other site's record of each key.
    async fn take(
        &mut self,
        layout: &Layout,
        site: &Site,
        changes: Vec<KeyDigest>,
    ) -> Result<(), PullTrouble> {
        let sharing = Arc::clone(&self.sharing);
        let expected = |KeyDigest { key64, digest }| {
            (KeyPath { bucket: self.id.bucket.clone(), key: key64.0 }, digest.map(|it| it.0))
        };
        let expected = changes.into_iter().map(expected).collect();
        let mut lacking =
            sharing.coordinator.lacking(layout, &sharing.record_terms(layout), expected).await;
        let (mut numbers, mut refetches) = (BTreeMap::new(), 0);
        while !lacking.is_empty() {
            let asked = &lacking[..lacking.len().min(self.fetch_size)];
            // Record the purge numbers before the fetch. If a purge happens during it, the merge then rejects the
            // fetched records, which may hold purged values.
            sharing.coordinator.note_purge_numbers(layout, asked, &mut numbers);
            let fetched = self.fetch(layout, site, asked).await?;
            let paths: Vec<KeyPath> = lacking.drain(..fetched.len()).collect();
            if !sharing.has(PlantedBug::EpochNotNoted) {
                self.confirm_epoch(layout).await?;
            }
            match self.merge(layout, paths, fetched, &mut numbers).await {
                Ok(()) => refetches = 0,
                Err(PulledMergeError::Overtaken(again)) if refetches < MOST_REFETCHES => {
                    lacking.extend(again);
                    refetches += 1;
                }
                Err(error) => return Err(PullTrouble::Failing(error.to_string())),
            }
        }
        Ok(())
    }

    /// Fetches the records of as many leading `paths` as fit into one response, at least one.
    async fn fetch(
        &mut self,
        layout: &Layout,
        site: &Site,
        paths: &[KeyPath],
    ) -> Result<Vec<Option<Bytes>>, PullTrouble> {
        let keys64 = paths.iter().map(|path| Base64Key(path.key.clone())).collect();
        let response = self.ask(layout, site, ReplicationAsk::Records { keys64 }).await;
        let size = if response.is_ok() {
            self.fetch_size + self.fetch_size.div_ceil(4)
        } else {
            paths.len() / 4
        };
        self.fetch_size = size.clamp(1, MOST_KEYS);
        let budget = &self.sharing.parts.runtime.memory.peers;
        let records: Vec<_> =
            response?.records.into_iter().map(|record| Some(budget.count(record?.0))).collect();
        if !(1..=paths.len()).contains(&records.len()) {
            return Err(wrong_response());
        }
        self.sharing.fetched.add(&self.id, records.iter().flatten());
        Ok(records)
    }

    /// Fails unless half of the voters are still in this epoch. Otherwise a node that is cut off could keep pulling a
    /// bucket that is no longer shared.
    async fn confirm_epoch(&self, layout: &Layout) -> Result<(), PullTrouble> {
        let (peers, deadline) = (&self.sharing.parts.peers, Instant::now() + LOCAL_TIMEOUT);
        let mut confirmations = FuturesUnordered::new();
        for peer in layout.state.voters().filter_map(|voter| layout.peer(&voter.id)) {
            // A node in a later epoch refuses the request.
            let call = peers.call_until_stop(&layout.stamp, peer, Request::PullNotes, deadline);
            confirmations.push(async move {
                peer.id == layout.this().id || peer.is_up() && call.await.is_ok()
            });
        }
        let mut missing = layout.state.voters().count().div_ceil(2);
        while missing > 0 {
            let is_confirmed = confirmations.next().await.ok_or_else(|| {
                let why =
                    "fewer than half of this site's nodes respond; see `starling cluster status`";
                PullTrouble::Failing(why.into())
            })?;
            missing -= usize::from(is_confirmed);
        }
        Ok(())
    }

    async fn merge(
        &self,
        layout: &Layout,
        paths: Vec<KeyPath>,
        fetched: Vec<Option<Bytes>>,
        numbers: &mut PurgeNumbers,
    ) -> Result<(), PulledMergeError> {
        let Sharing { coordinator, parts, .. } = &*self.sharing;
        let planted =
            self.sharing.has(PlantedBug::EpochNotNoted).then(|| parts.layout.get()).flatten();
        let planted = planted.filter(|present| present.stamp != layout.stamp);
        let layout = planted.as_deref().unwrap_or(layout);
        if self.sharing.has(PlantedBug::NumberNotedLate) || planted.is_some() {
            coordinator.note_purge_numbers(layout, &paths, numbers);
        }
        let records =
            paths.into_iter().zip(fetched).filter_map(|(path, record)| Some((path, record?)));
        coordinator
            .merge_pulled(layout, &self.sharing.record_terms(layout), records.collect(), numbers)
            .await
    }

    async fn ask(
        &self,
        layout: &Layout,
        site: &Site,
        ask: ReplicationAsk,
    ) -> Result<ReplicationResponse, PullTrouble> {
        let (links, bucket) = (&self.sharing.links, &self.id.bucket);
        match links.ask(layout, site, bucket, ask).await {
            Ok(response) if response.documents == layout.state.features.has_documents(bucket) => {
                Ok(response)
            }
            Ok(_) => Err(PullTrouble::Failing(
                "the bucket holds documents at only one of the two sites; share a new bucket"
                    .into(),
            )),
            Err(SiteFailure::Failed(why)) => Err(PullTrouble::Failing(why)),
            // Find out why: a site that does not share the bucket yet still responds to `Describe`, but a wrong cluster
            // at that address refuses it.
            Err(SiteFailure::Conflict(_)) => {
                match links.ask(layout, site, bucket, ReplicationAsk::Describe).await {
                    Err(SiteFailure::Conflict(why)) => Err(PullTrouble::Failing(why)),
                    _ => Err(PullTrouble::Waiting),
                }
            }
        }
    }
}

fn wrong_response() -> PullTrouble {
    PullTrouble::Failing(
        "the site's response does not fit the request; check that its URLs lead to Starling".into(),
    )
}
