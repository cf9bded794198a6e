//! Handles the requests of other sites. None of them modifies a key.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::records::RecordRun;
use super::{LOCAL_TIMEOUT, Sharing};
use crate::layout::{Layout, Peer};
use crate::links::sites_of;
use crate::operation::{
    Follow, FollowError, OperationError, Patience, Since, SiteError, TopologyError,
};
use crate::runtime::instruments::PlantedBug;
use starling_api::replication::{
    Base64Key, Base64Record, DigestsPage, ExpectedRecord, MOST_KEYS, ReplicationAsk,
    ReplicationRequest, ReplicationResponse,
};
use starling_peer::messages::{Answer, PurgeAnswer, PurgeOrder, Request};
use starling_protocol::causality::Record;
use starling_protocol::cluster::site_history::{position_in_era, split_era};
use starling_protocol::pull::{PullId, PullNote};
use starling_types::FeatureLevel;
use starling_types::{Bucket, KeyPath, Level, RequestId, VnodeId};

/// How long a request waits for a change.
const CHANGES_WAIT: Duration = Duration::from_secs(1);

/// While this site's pull works off a lag of more than this, it does not let other sites purge. A purge would force the
/// pull to start over.
const MAX_BEHIND_MS: u64 = 60 * 60 * 1_000;

impl Sharing {
    pub(crate) async fn answer(
        &self,
        bucket: Bucket,
        request: ReplicationRequest,
    ) -> Result<ReplicationResponse, TopologyError> {
        let mut layout = self.admit(&bucket, &request).await?;
        let is_fetch = matches!(request.ask, ReplicationAsk::Records { .. });
        if is_fetch && !layout.state.features.has_exchanged(&bucket) {
            self.topology.note_exchange(&bucket).await?;
            layout = self.admit(&bucket, &request).await?;
        }
        let sites = sites_of(&layout, &bucket);
        let documents = layout.state.features.has_documents(&bucket);
        let mut response = ReplicationResponse { sites, documents, ..<_>::default() };
        if let Some(id) = self.links.pull_of(&layout, &bucket, request.from.0) {
            self.report_pull(&layout, &id, &request, &mut response).await?;
        }
        match &request.ask {
            ReplicationAsk::Describe { count } => {
                response.is_new = Some(self.is_new(&bucket).await?);
                response.has_exchanged = Some(layout.state.features.has_exchanged(&bucket));
                response.feature_level = Some(layout.state.features.level().get());
                if *count {
                    refuse_exact(&layout, &bucket)?;
                    response.count = self.count(&layout, &bucket).await;
                }
            }
            ReplicationAsk::Changes { since } => {
                response.page = Some(self.page(&layout, &bucket, since.as_deref()).await?);
                response.lacks_nodes = layout.others().any(|peer| !peer.is_up());
                // A node that was silent before may have revealed a rollback meanwhile. This page would then replace
                // the only position that proves it.
                self.admit(&bucket, &request).await?;
            }
            ReplicationAsk::Records { keys64 } => {
                (response.records, response.unread) =
                    self.records(&layout, &bucket, keys64, &request).await?;
            }
            ReplicationAsk::Holds { keys } if request.is_check => {
                response.held = self.held_at_quorum(&layout, &bucket, keys).await
            }
            ReplicationAsk::Holds { keys } => {
                response.held = self.held(&layout, &bucket, keys).await
            }
        }
        response.now_ms = Some(self.parts.runtime.agreed_ms());
        Ok(response)
    }

    /// Checks a request, and looks for signs of a rollback in it. Returns the layout in which to serve it.
    async fn admit(
        &self,
        bucket: &Bucket,
        request: &ReplicationRequest,
    ) -> Result<Arc<Layout>, TopologyError> {
        let layout = self.parts.layout.serving()?;
        let links = &self.links;
        check_request(&layout, bucket, request)?;
        if links.pull_of(&layout, bucket, request.from.0).is_some() {
            links.rollback.check(&layout, bucket, request.seen.as_deref()).await;
            if let ReplicationAsk::Changes { since } = &request.ask {
                links.rollback.check(&layout, bucket, since.as_deref()).await;
            }
        }
        if request.is_check || matches!(request.ask, ReplicationAsk::Describe { .. }) {
            Ok(layout)
        } else if links.rollback.is_halted(&layout) {
            Err(SiteError::RolledBack.into())
        } else if links.is_rejoining(&layout, bucket) {
            let why =
                "the site is checking its keys after a rollback; the pull continues by itself";
            Err(SiteError::Unreachable(why.into()).into())
        } else {
            Ok(layout)
        }
    }

    /// Tells the other site how far this one has pulled from it. This must precede the reads of the response.
    async fn report_pull(
        &self,
        layout: &Layout,
        id: &PullId,
        request: &ReplicationRequest,
        response: &mut ReplicationResponse,
    ) -> Result<(), TopologyError> {
        let notes = &self.links.notes;
        if request.is_check {
            // A check decides about keys, so it needs the newest note.
            let cut_off =
                |_| TopologyError::Silent("this node reaches too few nodes of its site".into());
            self.confirm_epoch(layout).await.map_err(cut_off)?;
            let up = layout.others().filter(|peer| peer.is_up());
            join_all(up.map(|peer| notes.learn_from(layout, peer))).await;
            response.position =
                self.proved_note(id).position(layout.state.features.site_history().era);
            response.caught_up_ms = self.caught_up_ms(layout, id, request.era.unwrap_or(0));
            response.is_restored = self.links.rollback.is_halted(layout)
                || self.links.is_rejoining(layout, &id.bucket);
        }
        response.seen = self.links.seen(id);
        response.pull = Some(self.pull_for_site(id));
        Ok(())
    }

    async fn page(
        &self,
        layout: &Layout,
        bucket: &Bucket,
        since: Option<&str>,
    ) -> Result<DigestsPage, TopologyError> {
        let era = layout.state.features.site_history().era;
        let since = since.map(split_era).filter(|(of, _)| *of == era);
        let follow = Follow {
            bucket: bucket.clone(),
            prefix: Bytes::new(),
            since: since.map_or(Since::Beginning, |(_, position)| Since::Position(position.into())),
            limit: self.parts.runtime.instruments.site_page(MOST_KEYS),
            with_values: false,
            timeout: LOCAL_TIMEOUT,
            request_id: RequestId::from_random(self.parts.runtime.random.u128()),
        };
        let patience =
            Patience { until: Instant::now() + CHANGES_WAIT, stop: CancellationToken::new() };
        match self.changes.page_for_site(follow, &patience).await {
            Ok(page) => Ok(DigestsPage { next: position_in_era(era, page.next), ..page }),
            Err(FollowError::Operation(error)) => Err(error.into()),
            // The sharing has ended while the request waited.
            Err(FollowError::Off(bucket)) => {
                Err(SiteError::Conflict(format!("bucket {bucket} is no longer shared")).into())
            }
            Err(error @ FollowError::Position(_)) => Err(TopologyError::Wrong(error.to_string())),
            Err(error) => Err(TopologyError::Silent(error.to_string())),
        }
    }

    /// Reads the records of the leading keys at quorum. Also returns the error of the next key, if that is damaged.
    /// Only a check gets husks, because each site runs its own purges.
    async fn records(
        &self,
        layout: &Layout,
        bucket: &Bucket,
        keys: &[Base64Key],
        request: &ReplicationRequest,
    ) -> Result<(Vec<Option<Base64Record>>, Option<String>), OperationError> {
        let paths: Vec<_> = keys.iter().map(|key| path_of(bucket, key)).collect();
        let is_sent =
            |record: &Record| !record.is_absent() && (request.is_check || !record.is_husk());
        let RecordRun { records, error } =
            self.read_run(layout, &paths, Level::Quorum, is_sent).await;
        let unread = match error {
            Some(error @ OperationError::Damaged(_)) => Some(error.to_string()),
            Some(error) if records.is_empty() => return Err(error),
            _ => None,
        };
        Ok((records.into_iter().map(|record| record.map(Base64Record)).collect(), unread))
    }

    /// For each key, whether a write quorum holds the record with the first expected digest.
    async fn held_at_quorum(
        &self,
        layout: &Layout,
        bucket: &Bucket,
        keys: &[ExpectedRecord],
    ) -> Vec<bool> {
        let expected = keys.iter().map(|it| (path_of(bucket, &it.key64), Some(it.digests[0].0)));
        let lacking =
            self.coordinator.lacking(layout, &self.record_terms(layout), expected.collect()).await;
        let lacking: BTreeSet<_> = lacking.into_iter().map(|path| path.key).collect();
        keys.iter().map(|it| !lacking.contains(&it.key64.0)).collect()
    }

    /// For each key, whether every replica's record has one of the two expected digests.
    async fn held(&self, layout: &Layout, bucket: &Bucket, keys: &[ExpectedRecord]) -> Vec<bool> {
        let mut held = vec![false; keys.len()];
        let all_notes = |test: fn(&PullNote) -> bool| {
            self.links.all_notes(layout, bucket, test) || self.has(PlantedBug::ConfirmsWhileCopying)
        };
        // A stuck pull holds up no purge, because a full site needs purges in order to take records again.
        if !all_notes(|note| {
            note.trouble.is_some() || !note.is_copying() && note.behind_ms < Some(MAX_BEHIND_MS)
        }) {
            return held;
        }
        // Before the first copy from another site has ended, a key may be absent only because it has not arrived yet.
        let confirms_absence = all_notes(|note| note.behind_ms.is_some());
        let absent = Record::absent().digest();
        let mut by_vnode: BTreeMap<VnodeId, (Vec<usize>, Vec<_>)> = BTreeMap::new();
        for (index, ExpectedRecord { key64, digests: [before, after] }) in keys.iter().enumerate() {
            let path = path_of(bucket, key64);
            let (indices, expected) = by_vnode.entry(layout.state.vnode_of(&path)).or_default();
            let after = if after.0 == absent && !confirms_absence { before } else { after };
            indices.push(index);
            expected.push((path, [before.0, after.0]));
        }
        let asked = by_vnode.into_iter().map(|(vnode, (indices, expected))| async move {
            indices.into_iter().zip(self.held_in(layout, vnode, expected).await)
        });
        join_all(asked)
            .await
            .into_iter()
            .flatten()
            .for_each(|(index, is_held)| held[index] = is_held);
        held
    }

    async fn held_in(
        &self,
        layout: &Layout,
        vnode: VnodeId,
        expected: Vec<(KeyPath, [u64; 2])>,
    ) -> Vec<bool> {
        let set = layout.replicas_of(vnode);
        let count = expected.len();
        let request = Request::Purge { vnode, order: PurgeOrder::Holds(expected) };
        let deadline = Instant::now() + LOCAL_TIMEOUT;
        let live: Vec<&Arc<Peer>> = set.peers.iter().filter(|peer| layout.is_up(peer)).collect();
        let asked = live.into_iter().map(|peer| {
            self.parts.peers.call_until_stop(&layout.stamp, peer, request.clone(), deadline)
        });
        let mut holders = vec![0; count];
        for answer in join_all(asked).await {
            if let Ok(Answer::Purge(PurgeAnswer::Keys(held))) = answer {
                holders
                    .iter_mut()
                    .zip(held)
                    .for_each(|(count, is_held)| *count += usize::from(is_held));
            }
        }
        let needed = if self.has(PlantedBug::MajorityConfirms) {
            set.peers.len() / 2 + 1
        } else {
            set.peers.len()
        };
        holders.into_iter().map(|count| count >= needed).collect()
    }
}

/// Keeps a refused join from advising to drop an exact bucket.
fn refuse_exact(layout: &Layout, bucket: &Bucket) -> Result<(), SiteError> {
    let why =
        || format!("bucket {bucket} is exact at that site, and an exact bucket can't be shared");
    layout.state.features.exact(bucket).map_or(Ok(()), |_| Err(SiteError::Conflict(why())))
}

fn path_of(bucket: &Bucket, key: &Base64Key) -> KeyPath {
    KeyPath { bucket: bucket.clone(), key: key.0.clone() }
}

fn check_request(
    layout: &Layout,
    bucket: &Bucket,
    request: &ReplicationRequest,
) -> Result<(), TopologyError> {
    let state = &layout.state;
    let from = request.from.0;
    let to = request.to.0;
    if to != state.cluster {
        let why = format!(
            "this is cluster {}, not {to}; correct the site's URLs, or remove the site if it was replaced",
            state.cluster
        );
        return Err(SiteError::Conflict(why).into());
    }
    if request.feature_level < FeatureLevel::OLDEST.get() {
        return Err(TopologyError::OldSite(format!("cluster {from}")));
    }
    let keys = match &request.ask {
        ReplicationAsk::Describe { .. } => return Ok(()),
        ReplicationAsk::Changes { .. } => 0,
        ReplicationAsk::Records { keys64 } => keys64.len(),
        ReplicationAsk::Holds { keys } => keys.len(),
    };
    if !state.features.sites().of(bucket).any(|(_, site)| site.cluster == from) {
        let why = format!(
            "bucket {bucket} is not shared with cluster {from}; see `starling bucket set {bucket} --sites`"
        );
        return Err(SiteError::Conflict(why).into());
    }
    if keys > MOST_KEYS {
        return Err(TopologyError::Wrong(format!(
            "a request has at most {MOST_KEYS} keys; split it"
        )));
    }
    Ok(())
}
