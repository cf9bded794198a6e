//! Calls other sites, and knows how far this site has pulled from each (correctness, section 19).

mod notes;
mod rollback;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::timeout;

pub(crate) use self::notes::PullNotes;
pub(crate) use self::rollback::{NoticedRollback, Rollback};
use crate::layout::{Layout, Peer};
use crate::operation::{
    ReplicationAsk, ReplicationRequest, ReplicationResponse, SiteFailure, SiteTransport,
};
use crate::parts::CoreParts;
use crate::runtime::Runtime;
use crate::runtime::instruments::PlantedBug;
use starling_api::replication::{ExpectedRecord, HexClusterId};
use starling_protocol::cluster::groups::partition_of_exact;
use starling_protocol::cluster::sites::Site;
use starling_protocol::pull::{Contact, PullId, PullNote};
use starling_types::{Bucket, ClusterId, SiteName};

/// The total timeout of a call whose response is arriving slowly. If no data arrives at all, the transport times out
/// much sooner.
const LONGEST_CALL: Duration = Duration::from_mins(30);

/// The pull of one bucket from one site.
pub(crate) struct Pull<'a> {
    pub id: PullId,
    pub name: &'a SiteName,
    pub site: &'a Site,
}

pub(crate) struct Links {
    runtime: Arc<Runtime>,
    transport: Option<Arc<dyn SiteTransport>>,
    pub notes: PullNotes,
    pub rollback: Rollback,
    /// For each site, the index of the URL to try first.
    first_urls: Mutex<BTreeMap<ClusterId, usize>>,
}

/// The ids of all sites of a bucket, this one included.
pub(crate) fn sites_of(layout: &Layout, bucket: &Bucket) -> BTreeSet<HexClusterId> {
    let others = layout.state.features.sites().of(bucket).map(|(_, site)| site.cluster);
    others.chain([layout.state.cluster]).map(HexClusterId).collect()
}

impl Links {
    pub(crate) fn new(parts: &CoreParts, transport: Option<Arc<dyn SiteTransport>>) -> Self {
        Self {
            runtime: Arc::clone(&parts.runtime),
            transport,
            notes: PullNotes::new(parts),
            rollback: Rollback::new(parts),
            first_urls: Mutex::default(),
        }
    }

    pub(crate) fn transport(&self) -> Result<&dyn SiteTransport, SiteFailure> {
        self.transport
            .as_deref()
            .ok_or_else(|| SiteFailure::Failed("this node can't call other sites".into()))
    }

    pub(crate) fn pulls_of<'a>(&self, layout: &'a Layout, bucket: &Bucket) -> Vec<Pull<'a>> {
        let keeps_notes = self.runtime.instruments.has(PlantedBug::NoteKeptAfterLoss);
        let pull = |(name, site): (_, &'a Site)| {
            let (copies, recovery) =
                if keeps_notes { <_>::default() } else { (site.copies, layout.state.recovery) };
            Pull {
                id: PullId { bucket: bucket.clone(), cluster: site.cluster, copies, recovery },
                name,
                site,
            }
        };
        layout.state.features.sites().of(bucket).map(pull).collect()
    }

    pub(crate) fn pulls<'a>(&self, layout: &'a Layout) -> Vec<Pull<'a>> {
        layout
            .state
            .features
            .sites()
            .shared()
            .flat_map(|bucket| self.pulls_of(layout, bucket))
            .collect()
    }

    /// The node that runs a pull: the first live candidate. The candidates are the replicas of the partition that the
    /// bucket's name hashes to, then all other nodes. Each time the pull is handed to another node, that order rotates
    /// by one.
    pub(crate) fn puller_of(&self, layout: &Layout, id: &PullId) -> Arc<Peer> {
        let set = layout.set_in(&id.bucket, partition_of_exact(&layout.state, &id.bucket));
        let others = layout.peers.iter().filter(|peer| set.peers.iter().all(|it| it.id != peer.id));
        let mut nodes: Vec<&Arc<Peer>> = set.peers.iter().chain(others).collect();
        let first = self.notes.get(id).handovers % nodes.len() as u64;
        nodes.rotate_left(first as usize);
        Arc::clone(nodes.into_iter().find(|peer| layout.is_up(peer)).unwrap_or(layout.this()))
    }

    /// Whether the notes of all pulls of a bucket pass a test. True for a bucket that is not shared.
    pub(crate) fn all_notes(
        &self,
        layout: &Layout,
        bucket: &Bucket,
        test: impl Fn(&PullNote) -> bool,
    ) -> bool {
        self.pulls_of(layout, bucket).iter().all(|pull| test(&self.notes.get(&pull.id)))
    }

    /// Whether this site has all writes to a bucket that the other sites had acknowledged `age_ms` ago.
    pub(crate) fn has_pulled_until(&self, layout: &Layout, bucket: &Bucket, age_ms: u64) -> bool {
        self.all_notes(layout, bucket, |note| {
            note.behind_ms.is_some_and(|behind_ms| behind_ms <= age_ms)
        })
    }

    /// Whether all pulls of a bucket get pages, even if they can't store all records. Only then is it worth asking the
    /// other sites to confirm a purge, and only then would their rollback be noticed.
    pub(crate) fn may_purge(&self, layout: &Layout, bucket: &Bucket) -> bool {
        let gets_pages = |pull: &Pull<'_>| match self.notes.get(&pull.id) {
            note if note.is_failing() => self.notes.link(&pull.id).contact == Contact::Open,
            note => note.trouble.is_none() && !note.is_copying(),
        };
        self.runtime.instruments.has(PlantedBug::ListsNotCompared)
            || self.runtime.instruments.has(PlantedBug::PurgeAlone)
            || self.pulls_of(layout, bucket).iter().all(gets_pages)
    }

    /// The pull of a bucket from a cluster; `None` if the two don't share it.
    pub(crate) fn pull_of(
        &self,
        layout: &Layout,
        bucket: &Bucket,
        cluster: ClusterId,
    ) -> Option<PullId> {
        self.pulls_of(layout, bucket)
            .into_iter()
            .map(|pull| pull.id)
            .find(|id| id.cluster == cluster)
    }

    /// The last position that a pull has got from its site.
    pub(crate) fn seen(&self, id: &PullId) -> Option<String> {
        self.notes.link(id).seen.or_else(|| self.notes.get(id).position(0))
    }

    /// Whether a bucket has yet to rejoin its sites in this era. Until then no record of it passes in either direction.
    pub(crate) fn is_rejoining(&self, layout: &Layout, bucket: &Bucket) -> bool {
        self.shared_era(layout, bucket) < Some(layout.state.features.site_history().era)
    }

    /// The last era in which records of a shared bucket could pass.
    fn shared_era(&self, layout: &Layout, bucket: &Bucket) -> Option<u64> {
        self.pulls_of(layout, bucket)
            .iter()
            .map(|pull| self.notes.link(&pull.id).rejoined_era)
            .max()
    }

    /// Calls a site, trying its URLs in turn. A stop of this node cancels the call.
    pub(crate) async fn ask(
        &self,
        layout: &Layout,
        site: &Site,
        bucket: &Bucket,
        ask: ReplicationAsk,
    ) -> Result<ReplicationResponse, SiteFailure> {
        self.send(site, bucket, self.request(layout, site, bucket, ask)).await
    }

    /// Like [`Self::ask`], in order to check this site's own records. A site responds to that even after its rollback.
    pub(crate) async fn ask_for_check(
        &self,
        layout: &Layout,
        site: &Site,
        bucket: &Bucket,
        ask: ReplicationAsk,
    ) -> Result<ReplicationResponse, SiteFailure> {
        let request = self.request(layout, site, bucket, ask);
        let era = self.shared_era(layout, bucket);
        self.send(site, bucket, ReplicationRequest { is_check: true, era, ..request }).await
    }

    fn request(
        &self,
        layout: &Layout,
        site: &Site,
        bucket: &Bucket,
        ask: ReplicationAsk,
    ) -> ReplicationRequest {
        ReplicationRequest {
            from: HexClusterId(layout.state.cluster),
            to: HexClusterId(site.cluster),
            feature_level: layout.state.features.level().get(),
            seen: self.pull_of(layout, bucket, site.cluster).and_then(|id| self.seen(&id)),
            is_check: false,
            era: None,
            ask,
        }
    }

    async fn send(
        &self,
        site: &Site,
        bucket: &Bucket,
        request: ReplicationRequest,
    ) -> Result<ReplicationResponse, SiteFailure> {
        tokio::select! {
            biased;
            () = self.runtime.phase.wait_for(|phase| phase.is_over()) => Err(SiteFailure::Failed("this node is stopping".into())),
            response = self.ask_any_url(site, bucket, &request) => response,
        }
    }

    async fn ask_any_url(
        &self,
        site: &Site,
        bucket: &Bucket,
        request: &ReplicationRequest,
    ) -> Result<ReplicationResponse, SiteFailure> {
        let urls = &site.address.urls;
        let first = *self
            .first_urls
            .lock()
            .entry(site.cluster)
            .or_insert_with(|| self.runtime.random.u64() as usize % urls.len().max(1));
        let mut refusal = None;
        let mut failures = BTreeMap::new();
        for (index, url) in urls.iter().enumerate().cycle().skip(first).take(urls.len()) {
            let call =
                timeout(LONGEST_CALL, self.transport()?.ask(&site.address, url, bucket, request));
            match call
                .await
                .unwrap_or_else(|_| Err(SiteFailure::Failed("the link is too slow".into())))
            {
                Ok(response) => {
                    self.first_urls.lock().insert(site.cluster, index);
                    return Ok(response);
                }
                // Try the next URL even after a refusal: the responder may have an outdated cluster state, or belong to
                // another cluster.
                Err(SiteFailure::Conflict(why)) => {
                    refusal = Some(SiteFailure::Conflict(format!("{url}: {why}")));
                }
                Err(failure @ SiteFailure::RolledBack) => refusal = Some(failure),
                Err(failure @ SiteFailure::TooLarge(_)) => return Err(failure),
                Err(SiteFailure::Failed(why)) => drop(failures.entry(why).or_insert(url)),
            }
        }
        let failures: Vec<String> =
            failures.iter().map(|(why, url)| format!("{url}: {why}")).collect();
        Err(refusal.unwrap_or_else(|| SiteFailure::Failed(failures.join(". "))))
    }

    /// For each key, whether every replica at every other site holds a record that matches its `ExpectedRecord`.
    pub(crate) async fn held_elsewhere(
        &self,
        layout: &Layout,
        bucket: &Bucket,
        keys: Vec<ExpectedRecord>,
    ) -> Vec<bool> {
        let sites = layout.state.features.sites().of(bucket);
        let asked = sites.map(async |(_, site)| {
            let response =
                self.ask(layout, site, bucket, ReplicationAsk::Holds { keys: keys.clone() }).await;
            // A node that is cut off from its cluster confirms nothing, and can't tell that it is the cause.
            if response.as_ref().is_ok_and(|response| !response.held.contains(&true)) {
                self.first_urls.lock().entry(site.cluster).and_modify(|index| *index += 1);
            }
            response
        });
        // Don't accept the confirmation of a site that shares the bucket with a different set of sites. That site could
        // receive the key again from a site that this one has not asked.
        let counts = |response: &ReplicationResponse| {
            response.sites == sites_of(layout, bucket)
                || self.runtime.instruments.has(PlantedBug::ListsNotCompared)
        };
        let held = |response: Result<_, _>| {
            response.ok().filter(counts).map(|it| it.held).unwrap_or_default()
        };
        let all: Vec<Vec<bool>> = join_all(asked).await.into_iter().map(held).collect();
        (0..keys.len()).map(|at| all.iter().all(|held| held.get(at) == Some(&true))).collect()
    }
}
