//! Reads this site's records for other sites, and merges theirs.

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::Instant;

use super::{LOCAL_TIMEOUT, Sharing};
use crate::layout::Layout;
use crate::operation::OperationError;
use starling_peer::messages::Request;
use starling_protocol::causality::Record;
use starling_protocol::pull::PullTrouble;
use starling_protocol::quorum::{Places, RepairMode};
use starling_types::{KeyPath, Level};

/// A run of records is full once they total this many bytes.
const RUN_BYTES: usize = 4 << 20;

/// Records are read in growing batches, because their sizes are unknown. A batch has at most this many times the number
/// of keys read so far.
const STEP_GROWTH: usize = 4;

/// The records of the leading keys of a list.
#[derive(Default)]
pub(super) struct RecordRun {
    /// `None` for a record that the reader did not want.
    pub records: Vec<Option<Bytes>>,
    /// Set if the run ends because the next key can't be read.
    pub error: Option<OperationError>,
}

impl Sharing {
    /// Reads the records of `paths` at `quorum` or `all`, until the run is full. It does not wait for read repair, which
    /// full disks refuse.
    pub(super) async fn read_run(
        &self,
        layout: &Layout,
        paths: &[KeyPath],
        level: Level,
        is_wanted: impl Fn(&Record) -> bool,
    ) -> RecordRun {
        let terms = self.record_terms(layout);
        let budget = &self.parts.runtime.memory.clients;
        let with_replicas = |path: &KeyPath| match level {
            Level::All => (path.clone(), Places::first(layout.replica_set(path).n())),
            _ => (path.clone(), Places::default()),
        };
        let mut run = RecordRun::default();
        let mut bytes = 0;
        let mut largest = 1;
        while run.records.len() < paths.len() && bytes < RUN_BYTES {
            let done = run.records.len();
            let step = (STEP_GROWTH * done).min(RUN_BYTES / largest).max(1);
            let keys: Vec<_> = paths[done..].iter().take(step).map(with_replicas).collect();
            for read in
                self.coordinator.read_records(layout, &terms, &keys, RepairMode::Async).await
            {
                let record = match read {
                    _ if bytes >= RUN_BYTES => return run,
                    Ok(read) => read.record,
                    Err(error) => return RecordRun { error: Some(error), ..run },
                };
                let stored = is_wanted(&record).then(|| budget.count(record.to_stored_bytes()));
                let length = stored.as_ref().map_or(0, Bytes::len);
                bytes += length;
                largest = largest.max(length);
                run.records.push(stored);
            }
        }
        run
    }

    /// Fails unless half of the voters are still in this epoch. Call this between a fetch and its merge. Otherwise a
    /// node that is cut off could keep pulling a bucket that is no longer shared.
    pub(super) async fn confirm_epoch(&self, layout: &Layout) -> Result<(), PullTrouble> {
        let peers = &self.parts.peers;
        let deadline = Instant::now() + LOCAL_TIMEOUT;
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
}
