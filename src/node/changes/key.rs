//! Waits for one key to change, by long-polling each of its live replicas.
//!
//! Each long poll names the versions that the replica was last known to have. So a change is noticed even if it
//! happened between the last read and the start of the poll.
//!
//! In an exact bucket, the wait follows the bucket's change feed instead, and shares rounds with the other readers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep};

use super::Changes;
use super::hub::MAX_KEYS;
use super::reader::FeedReader;
use crate::layout::{Layout, ReplicaSet};
use crate::operation::{
    BoxFuture, EtagSet, Follow, FollowError, Follower, KeyWatch, Patience, Since,
};
use crate::peers::calls::CallOptions;
use crate::replica::feed::ANSWER_MARGIN;
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::{Answer, ChangesAnswer, ChangesAsk, Request};
use starling_protocol::changes::DiskId;
use starling_protocol::quorum::{Places, ReplicaIndex};
use starling_types::KeyPath;

/// The retry delay for a replica that is down or has rejected the call.
const CALL_AGAIN: Duration = Duration::from_millis(500);

/// The timeout of a read that must include a specific replica.
const READ_TIMEOUT: Duration = Duration::from_millis(400);

/// The timeout of a round in an exact bucket. After a failed round, the key is read again.
const ROUND_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct KeyWait {
    changes: Arc<Changes>,
    path: KeyPath,
    /// The versions that each replica last reported. A replica without an entry is assumed to match the last read.
    reported: BTreeMap<DiskId, u128>,
    /// The replica whose report has caused the last read.
    reporter: Option<DiskId>,
    /// The change feed reader, in an exact bucket only. It is started before the key is read, so that no change after
    /// the read is missed.
    reader: Option<FeedReader>,
}

impl KeyWatch for KeyWait {
    fn changed<'a>(&'a mut self, shown: EtagSet, patience: &'a Patience) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let Ok(layout) = self.changes.layout.serving() else { return };
            if layout.state.features.exact(&self.path.bucket).is_some() {
                tokio::select! {
                    biased;
                    () = patience.end() => {}
                    () = self.follow_log(patience) => {}
                }
                return;
            }
            let set = layout.replica_set(&self.path);
            if let Some(disk) = self.reporter.take().filter(|disk| self.reported[disk] != shown.0) {
                return self.read_with(&layout, &set, disk).await;
            }
            let report = {
                let this = &*self;
                let is_planted =
                    this.changes.runtime.instruments.has(PlantedBug::WaitAtFirstReplica);
                let calls = (0..if is_planted { 1 } else { set.n() }).map(|replica| {
                    this.listen_to(&layout, &set, ReplicaIndex(replica), shown, patience)
                });
                let mut calls: FuturesUnordered<_> = calls.collect();
                tokio::select! {
                    biased;
                    () = patience.end() => None,
                    () = this.changes.layout.present.wait_for(|present| *present != Some(layout.stamp)) => None,
                    report = calls.next() => report,
                }
            };
            self.reporter = report.map(|(disk, _)| disk);
            self.reported.extend(report);
        })
    }

    fn needs_quorum(&self) -> bool {
        self.reader.is_some()
    }
}

impl KeyWait {
    pub(super) fn new(changes: &Arc<Changes>, path: KeyPath) -> Self {
        Self {
            changes: Arc::clone(changes),
            path,
            reported: BTreeMap::new(),
            reporter: None,
            reader: None,
        }
    }

    /// Resolves when the key appears in the exact bucket's change feed. Also resolves right after starting a new feed
    /// reader: that reader can't see earlier changes, so the caller must read the key again.
    async fn follow_log(&mut self, patience: &Patience) {
        let Some(reader) = &mut self.reader else {
            self.reader = self.new_reader(patience).await.ok();
            if self.reader.is_none() {
                sleep(CALL_AGAIN).await;
            }
            return;
        };
        while let Ok(page) = reader.next(patience).await
            && !page.reset
        {
            if patience.is_over()
                || page.changes.iter().any(|change| *change.key() == self.path.key)
            {
                return;
            }
        }
        self.reader = None;
    }

    async fn new_reader(&self, patience: &Patience) -> Result<FeedReader, FollowError> {
        let follow = Follow {
            bucket: self.path.bucket.clone(),
            prefix: Bytes::copy_from_slice(self.path.key.as_bytes()),
            since: Since::Now,
            limit: MAX_KEYS,
            with_values: false,
            timeout: ROUND_TIMEOUT,
            request_id: self.changes.new_request_id(),
        };
        let mut reader = FeedReader::new(&self.changes, follow)?.for_key();
        reader.next(&Patience { until: Instant::now(), ..patience.clone() }).await?;
        Ok(reader)
    }

    /// Resolves when a replica's versions change.
    async fn listen_to(
        &self,
        layout: &Layout,
        set: &ReplicaSet,
        replica: ReplicaIndex,
        shown: EtagSet,
        patience: &Patience,
    ) -> (DiskId, u128) {
        let peer = set.peer(replica);
        let deadline = patience.until + ANSWER_MARGIN;
        let disk = DiskId::from(peer.incarnation);
        let versions = self.reported.get(&disk).copied().unwrap_or(shown.0);
        loop {
            let ask = ChangesAsk::WaitForKey {
                path: self.path.clone(),
                table: set.vnode.table,
                versions,
            };
            let request = Request::Changes(Box::new(ask));
            if set.is_up(replica)
                && let Ok(Answer::Changes(answer)) =
                    self.changes.peers.call(&layout.stamp, peer, request, deadline, None).await
                && let ChangesAnswer::Versions(held) = *answer
                && held != versions
            {
                return (disk, held);
            }
            sleep(CALL_AGAIN).await;
        }
    }

    /// Reads the key with a quorum that includes the replica on `disk`, which reported a change that the last read may
    /// have missed. Read repair then spreads that record to a majority. A failure is harmless: the other replicas
    /// report the record when they get it.
    async fn read_with(&self, layout: &Layout, set: &ReplicaSet, disk: DiskId) {
        let mut included = Places::default();
        let is_it = |replica: &ReplicaIndex| DiskId::from(set.peer(*replica).incarnation) == disk;
        set.indices().find(is_it).into_iter().for_each(|replica| included.insert(replica));
        let terms = CallOptions {
            at: layout.stamp,
            deadline: Instant::now() + READ_TIMEOUT,
            request_id: None,
        };
        self.changes
            .coordinator
            .read_changed(layout, &terms, &[(self.path.clone(), included)])
            .await;
    }
}
