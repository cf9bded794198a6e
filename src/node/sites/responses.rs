//! Handles the requests of other sites. None of them modifies a key.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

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
use starling_protocol::pull::PullNote;
use starling_protocol::quorum::Places;
use starling_types::{Bucket, KeyPath, RequestId, SITES_SINCE, VnodeId};

/// How long a request waits for a change.
const CHANGES_WAIT: Duration = Duration::from_secs(1);

/// A response is full once its records total this many bytes.
const RESPONSE_BYTES: usize = 4 << 20;

/// Records are read in growing batches, because their sizes are unknown. A batch has at most this many times the number
/// of keys read so far.
const STEP_GROWTH: usize = 4;

/// If this site's pull lags by more than this, it does not let other sites purge. A purge would force the pull to start
/// over.
const MOST_BEHIND_MS: u64 = 60 * 60 * 1_000;

impl Sharing {
    pub async fn answer(
        &self,
        bucket: Bucket,
        request: ReplicationRequest,
    ) -> Result<ReplicationResponse, TopologyError> {
        let layout = self.parts.layout.serving()?;
        check_request(&layout, &bucket, &request)?;
        let (sites, documents) =
            (sites_of(&layout, &bucket), layout.state.features.has_documents(&bucket));
        let mut response = ReplicationResponse { sites, documents, ..<_>::default() };
        match request.ask {
            ReplicationAsk::Describe => response.is_new = Some(self.is_new(&bucket).await?),
            ReplicationAsk::Changes { since } => {
                response.page = Some(self.page(bucket, since).await?)
            }
            ReplicationAsk::Records { keys64 } => {
                response.records = self.records(&layout, &bucket, &keys64).await?
            }
            ReplicationAsk::Holds { keys } => {
                response.held = self.held(&layout, &bucket, keys).await
            }
        }
        Ok(response)
    }

    async fn page(
        &self,
        bucket: Bucket,
        since: Option<String>,
    ) -> Result<DigestsPage, TopologyError> {
        let follow = Follow {
            bucket,
            prefix: Bytes::new(),
            since: since.map_or(Since::Beginning, Since::Position),
            limit: self.parts.runtime.instruments.site_page(MOST_KEYS),
            with_values: false,
            timeout: LOCAL_TIMEOUT,
            request_id: RequestId::from_random(self.parts.runtime.random.u128()),
        };
        let patience =
            Patience { until: Instant::now() + CHANGES_WAIT, stop: CancellationToken::new() };
        self.changes.page_for_site(follow, &patience).await.map_err(|error| match error {
            FollowError::Operation(error) => error.into(),
            // The sharing has ended while the request waited.
            FollowError::Off(bucket) => {
                SiteError::Conflict(format!("bucket {bucket} is no longer shared")).into()
            }
            FollowError::Position(_) => TopologyError::Wrong(error.to_string()),
            _ => TopologyError::Silent(error.to_string()),
        })
    }

    /// Reads the records of `keys` at quorum, until the response is full. Husks are not sent, because each site runs
    /// its own purges.
    async fn records(
        &self,
        layout: &Layout,
        bucket: &Bucket,
        keys: &[Base64Key],
    ) -> Result<Vec<Option<Base64Record>>, OperationError> {
        let (terms, budget) = (self.record_terms(layout), &self.parts.runtime.memory.clients);
        let (mut records, mut bytes, mut largest) = (Vec::new(), 0, 1);
        while records.len() < keys.len() && bytes < RESPONSE_BYTES {
            let step = (STEP_GROWTH * records.len()).min(RESPONSE_BYTES / largest).max(1);
            let path = |key: &Base64Key| {
                (KeyPath { bucket: bucket.clone(), key: key.0.clone() }, Places::default())
            };
            let paths: Vec<_> = keys[records.len()..].iter().take(step).map(path).collect();
            for read in self.coordinator.read_changed(layout, &terms, &paths).await {
                let record = match read {
                    Ok(read) if bytes < RESPONSE_BYTES => read.record,
                    Err(error) if records.is_empty() => return Err(error),
                    _ => return Ok(records),
                };
                let stored =
                    (!record.versions().is_empty()).then(|| budget.count(record.to_stored_bytes()));
                let length = stored.as_ref().map_or(0, Bytes::len);
                (bytes, largest) = (bytes + length, largest.max(length));
                records.push(stored.map(Base64Record));
            }
        }
        Ok(records)
    }

    /// For each key, whether every replica's record has one of the two expected digests.
    async fn held(&self, layout: &Layout, bucket: &Bucket, keys: Vec<ExpectedRecord>) -> Vec<bool> {
        let mut held = vec![false; keys.len()];
        // During the initial copy from another site, a key may be absent only because it has not arrived yet.
        let is_current =
            |note: &PullNote| !note.is_copying() && note.behind_ms < Some(MOST_BEHIND_MS);
        if !self.links.all_notes(layout, bucket, is_current)
            && !self.has(PlantedBug::ConfirmsWhileCopying)
        {
            return held;
        }
        let mut by_vnode: BTreeMap<VnodeId, (Vec<usize>, Vec<_>)> = BTreeMap::new();
        for (index, ExpectedRecord { key64, digests }) in keys.into_iter().enumerate() {
            let path = KeyPath { bucket: bucket.clone(), key: key64.0 };
            let (indices, expected) = by_vnode.entry(layout.state.vnode_of(&path)).or_default();
            indices.push(index);
            expected.push((path, digests.map(|digest| digest.0)));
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
        let (set, count) = (layout.replicas_of(vnode), expected.len());
        let (request, deadline) = (
            Request::Purge { vnode, order: PurgeOrder::Holds(expected) },
            Instant::now() + LOCAL_TIMEOUT,
        );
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

fn check_request(
    layout: &Layout,
    bucket: &Bucket,
    request: &ReplicationRequest,
) -> Result<(), TopologyError> {
    let (state, from, to) = (&layout.state, request.from.0, request.to.0);
    if to != state.cluster {
        let why = format!(
            "this is cluster {}, not {to}; correct the site's URLs, or remove the site if it was replaced",
            state.cluster
        );
        return Err(SiteError::Conflict(why).into());
    }
    if state.features.level().get().min(request.feature_level) < SITES_SINCE.get() {
        return Err(TopologyError::LevelTooLow("a cluster can share buckets".into()));
    }
    let keys = match &request.ask {
        ReplicationAsk::Describe => return Ok(()),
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
