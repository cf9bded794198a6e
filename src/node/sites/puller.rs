//! Pulls one bucket from one site, page by page.
//!
//! ```text
//! changes ─▶ compare digests ─▶ note epoch and purge numbers ─▶ fetch ─▶ merge at quorum ─▶ move the position
//!                                           ▲                                 │
//!                                           └───── a purge came between ──────┘
//! ```
//!
//! A key that can't be fetched or stored is a *gap*. The position stays before it, and is retried. Between the retries
//! the puller runs ahead, so that other keys keep flowing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};

use super::Sharing;
use super::contact::{DESCRIBE, halted, wrong_response};
use crate::coordinator::{PulledMergeError, PurgeNumbers};
use crate::layout::Layout;
use crate::links::sites_of;
use crate::operation::{ReplicationAsk, ReplicationResponse, SiteFailure};
use crate::runtime::instruments::PlantedBug;
use starling_api::replication::{Base64Key, DigestsPage, KeyDigest, MOST_KEYS};
use starling_protocol::cluster::site_history::split_era;
use starling_protocol::cluster::sites::Site;
use starling_protocol::pull::{PullId, PullNote, PullTrouble, PulledPage};
use starling_types::{KeyPath, Level};

const RETRY_AFTER: Duration = Duration::from_millis(500);

const RETRY_GAP_AFTER: Duration = Duration::from_secs(2);

/// How many consecutive times purges may force a fetch to be repeated. After that, the keys are a gap.
const MAX_REFETCHES: u32 = 8;

/// The records of the leading keys of a fetch.
#[derive(Default)]
struct Fetched {
    records: Vec<Option<Bytes>>,
    /// Set if the next key is a gap, with the reason.
    gap: Option<String>,
}

/// The reaction to a gap within a page.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AtGap {
    Skip,
    Stop,
}

pub(super) struct Puller {
    sharing: Arc<Sharing>,
    id: PullId,
    /// How many records are asked for at once. Failures lower it, so that a slow link still makes progress.
    fetch_size: usize,
    /// The reason for the gap that holds up the position, and the time of the next retry.
    gap: Option<(String, Instant)>,
}

impl Puller {
    pub(super) fn new(sharing: &Arc<Sharing>, id: PullId) -> Self {
        Self { sharing: Arc::clone(sharing), id, fetch_size: MOST_KEYS, gap: None }
    }

    /// Pulls until the node stops, another node is the puller, or the pull has ended.
    pub(super) async fn run(mut self) {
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

    /// Makes one step in one epoch, and notes the outcome.
    async fn attempt(&mut self, layout: &Layout, site: &Site) {
        let sharing = Arc::clone(&self.sharing);
        let id = self.id.clone();
        let links = &sharing.links;
        let asked_at = sharing.parts.runtime.clock.steady();
        let note = links.notes.get(&id);
        let outcome = if links.rollback.is_halted(layout) {
            // Stay in contact, so that the status can tell whether a rejoin is safe.
            drop(sharing.contact(layout, &id, site, DESCRIBE).await);
            Err(halted())
        } else if links.is_rejoining(layout, &id.bucket) {
            self.rejoin(layout, site).await.map(|()| note.clone().after_rejoin_step())
        } else {
            self.pull_page(layout, site, &note, asked_at).await
        };
        let is_failure = outcome.is_err();
        if sharing.parts.layout.is_past(&layout.stamp) && is_failure {
            return;
        }
        let next = outcome.unwrap_or_else(|trouble| note.clone().after_failure(trouble));
        if let (Some((PullTrouble::Failing(error), _)), false) = (&next.trouble, note.is_failing())
        {
            tracing::warn!(bucket = %id.bucket, site = %id.cluster, error, "a pull from another site fails, and is retried");
        }
        links.notes.offer(id, next, asked_at);
        if is_failure {
            sleep(RETRY_AFTER).await;
        }
    }

    /// The first pull of a bucket rejoins all its sites. The other pulls wait for that, and share its trouble.
    async fn rejoin(&self, layout: &Layout, site: &Site) -> Result<(), PullTrouble> {
        let pulls = self.sharing.links.pulls_of(layout, &self.id.bucket);
        let reached = self.sharing.contact(layout, &self.id, site, DESCRIBE).await;
        if pulls[0].id == self.id {
            return self.sharing.rejoin_page(layout, &pulls).await;
        }
        reached.map_err(|failure| PullTrouble::Failing(failure.to_string()))?;
        if let Some((trouble, _)) = self.sharing.links.notes.get(&pulls[0].id).trouble {
            return Err(trouble);
        }
        sleep(RETRY_AFTER).await;
        Ok(())
    }

    /// Pulls the page after the position, or the next page ahead of a gap. Returns the new note.
    async fn pull_page(
        &mut self,
        layout: &Layout,
        site: &Site,
        note: &PullNote,
        asked_at: Duration,
    ) -> Result<PullNote, PullTrouble> {
        let sharing = Arc::clone(&self.sharing);
        let id = self.id.clone();
        let notes = &sharing.links.notes;
        let failing = |why| note.clone().after_failure(PullTrouble::Failing(why));
        let ahead = notes.link(&id).ahead;
        if let (Some(ahead), Some((why, retry_at))) = (&ahead, self.gap.clone())
            && Instant::now() < retry_at
        {
            let (changes, page) = self.next_page(layout, site, Some(ahead.clone())).await?;
            self.take(layout, site, changes, AtGap::Skip).await?;
            notes.change_link(&id, |link| link.ahead = Some(page.next));
            return Ok(failing(why));
        }
        let position = note.position(layout.state.features.site_history().era);
        let (changes, page) = self.next_page(layout, site, position).await?;
        if sharing.has(PlantedBug::PositionStoredFirst) {
            notes.offer(id.clone(), note.clone().after_page(page.clone()), asked_at);
        }
        let gap = if ahead.is_some() {
            // Most retries fail at their first key, so don't fetch many records in vain.
            let size = std::mem::replace(&mut self.fetch_size, 1);
            let gap = self.take(layout, site, changes, AtGap::Stop).await?;
            self.fetch_size = self.fetch_size.max(size);
            gap
        } else {
            self.take(layout, site, changes, AtGap::Skip).await?
        };
        self.gap = gap.clone().map(|why| (why, Instant::now() + RETRY_GAP_AFTER));
        if let Some(why) = gap {
            notes.change_link(&id, |link| link.ahead = Some(ahead.unwrap_or(page.next)));
            return Ok(failing(why));
        }
        let era = split_era(&page.next).0;
        let sent_ms = page.sent_ms;
        let next = note.clone().after_page(page);
        let gained_ms = next.behind_ms.filter(|ms| *ms == 0 || Some(*ms) != note.behind_ms);
        notes.change_link(&id, |link| {
            link.ahead = None;
            link.caught_up_ms.extend(
                sent_ms
                    .zip(gained_ms)
                    .map(|(sent_ms, behind_ms)| (era, sent_ms.saturating_sub(behind_ms))),
            );
        });
        Ok(next)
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
                era: layout.state.features.site_history().era,
                sent_ms: response.now_ms.filter(|_| !response.lacks_nodes),
                is_reset: reset,
                is_copying: copying,
                is_caught_up: caught_up,
                has_same_sites,
            },
        ))
    }

    /// Brings the other site's record of each key to a write quorum. Returns the reason for the first gap, if any.
    async fn take(
        &mut self,
        layout: &Layout,
        site: &Site,
        changes: Vec<KeyDigest>,
        at_gap: AtGap,
    ) -> Result<Option<String>, PullTrouble> {
        let sharing = Arc::clone(&self.sharing);
        let expected = |KeyDigest { key64, digest }| {
            (KeyPath { bucket: self.id.bucket.clone(), key: key64.0 }, digest.map(|it| it.0))
        };
        let expected = changes.into_iter().map(expected).collect();
        let mut lacking =
            sharing.coordinator.lacking(layout, &sharing.record_terms(layout), expected).await;
        if !lacking.is_empty() && !layout.state.features.has_exchanged(&self.id.bucket) {
            // This begins a new epoch, in which the page is pulled again.
            let noted = sharing.topology.note_exchange(&self.id.bucket).await;
            let why = noted.map_or_else(
                |error| error.to_string(),
                |()| "the cluster state has changed".into(),
            );
            return Err(PullTrouble::Failing(why));
        }
        let mut numbers = BTreeMap::new();
        let mut refetches = 0;
        let mut gap = None;
        while !lacking.is_empty() && (gap.is_none() || at_gap == AtGap::Skip) {
            let asked = &lacking[..lacking.len().min(self.fetch_size)];
            // Record the purge numbers before the fetch. If a purge happens during it, the merge then rejects the
            // fetched records, which may hold purged values.
            sharing.coordinator.note_purge_numbers(layout, asked, &mut numbers);
            let Fetched { records, gap: unread } = self.fetch(layout, site, asked).await?;
            let paths: Vec<KeyPath> =
                lacking.drain(..records.len() + usize::from(unread.is_some())).collect();
            gap = gap.or(unread);
            if !sharing.has(PlantedBug::EpochNotNoted) {
                sharing.confirm_epoch(layout).await?;
            }
            match self.merge(layout, paths, records, &mut numbers).await {
                Ok(()) => refetches = 0,
                Err(PulledMergeError::Overtaken(again)) if refetches < MAX_REFETCHES => {
                    lacking.extend(again);
                    refetches += 1;
                }
                Err(error) if sharing.parts.layout.is_past(&layout.stamp) => {
                    return Err(PullTrouble::Failing(error.to_string()));
                }
                Err(error) => gap = gap.or_else(|| Some(error.to_string())),
            }
        }
        Ok(gap)
    }

    /// Fetches the records of as many leading `paths` as fit into one response.
    async fn fetch(
        &mut self,
        layout: &Layout,
        site: &Site,
        paths: &[KeyPath],
    ) -> Result<Fetched, PullTrouble> {
        let keys64 = paths.iter().map(|path| Base64Key(path.key.clone())).collect();
        let ask = ReplicationAsk::Records { keys64 };
        let response = self.sharing.contact(layout, &self.id, site, ask).await;
        let size = if response.is_ok() {
            self.fetch_size + self.fetch_size.div_ceil(4)
        } else {
            paths.len() / 4
        };
        self.fetch_size = size.clamp(1, MOST_KEYS);
        if let Err(SiteFailure::TooLarge(why)) = response {
            // Of several keys, fewer are fetched next.
            return Ok(Fetched { gap: (paths.len() == 1).then_some(why), ..Fetched::default() });
        }
        let ReplicationResponse { records, unread, .. } =
            self.accept(layout, site, response).await?;
        if !(1..=paths.len()).contains(&(records.len() + usize::from(unread.is_some()))) {
            return Err(wrong_response());
        }
        let budget = &self.sharing.parts.runtime.memory.peers;
        let records: Vec<_> =
            records.into_iter().map(|record| Some(budget.count(record?.0))).collect();
        self.sharing.fetched.add(&self.id, records.iter().flatten());
        let gap = unread.map(|why| format!("a key can't be read at that site: {why}"));
        Ok(Fetched { records, gap })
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
        let terms = self.sharing.record_terms(layout);
        coordinator.merge_pulled(layout, &terms, records.collect(), Level::Quorum, numbers).await
    }

    async fn ask(
        &self,
        layout: &Layout,
        site: &Site,
        ask: ReplicationAsk,
    ) -> Result<ReplicationResponse, PullTrouble> {
        self.accept(layout, site, self.sharing.contact(layout, &self.id, site, ask).await).await
    }

    /// Returns a response whose records may be merged. Otherwise explains the problem.
    async fn accept(
        &self,
        layout: &Layout,
        site: &Site,
        outcome: Result<ReplicationResponse, SiteFailure>,
    ) -> Result<ReplicationResponse, PullTrouble> {
        match outcome {
            Ok(_) if self.sharing.links.rollback.is_halted(layout) => Err(halted()),
            Ok(response)
                if response.documents == layout.state.features.has_documents(&self.id.bucket) =>
            {
                Ok(response)
            }
            Ok(_) => Err(PullTrouble::Failing(
                "the bucket holds documents at only one of the two sites; share a new bucket"
                    .into(),
            )),
            // Find out why: a site that does not share the bucket yet still responds to `Describe`, but a wrong cluster
            // at that address refuses it.
            Err(SiteFailure::Conflict(_)) => {
                match self.sharing.contact(layout, &self.id, site, DESCRIBE).await {
                    Err(SiteFailure::Conflict(why)) => Err(PullTrouble::Failing(why)),
                    _ => Err(PullTrouble::Waiting),
                }
            }
            Err(failure) => Err(PullTrouble::Failing(failure.to_string())),
        }
    }
}
