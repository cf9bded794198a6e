//! Moves records between replicas without bringing purged values back (correctness, section 6, "Fence").
//!
//! Each purge raises its vnode's *purge number*. A record is sent with the number that was current when it was read. A
//! receiver with a greater number refuses the record, because it may hold a value that was purged since. The sender
//! then adopts the greater number and reads the record again.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::layout::{CurrentLayout, Layout, Peer, Place};
use crate::parts::CoreParts;
use crate::peers::Peers;
use crate::peers::calls::PeerFailure;
use crate::replica::merge::Records;
use crate::replica::{HintStore, Replica};
use starling_peer::messages::{Answer, PurgeAnswer, Refusal, Request, SameRoot};
use starling_protocol::cluster::StateStamp;
use starling_storage::Syncing;
use starling_types::{NodeId, PurgeNumber, VnodeId};

/// The maximum number of attempts to send records that are refused for an outdated purge number.
const TRIES: u32 = 3;

/// How long a request to the holder of a vnode may take.
const HOLDER_TIMEOUT: Duration = Duration::from_secs(10);

/// The origin of records. It determines how they are refreshed if the receiver refuses their purge number.
#[derive(Clone, Copy, Debug)]
pub(crate) enum RecordSource {
    /// This vnode of this node. The records are read again.
    Replica(VnodeId),
    /// A hint. Its record stays valid: a purge deletes nothing until this node has confirmed that it keeps no hint.
    Hint,
    /// The records can't have been purged. They are resent unchanged, with the receiver's purge number.
    Unpurged,
}

/// Sends records to replicas, and fetches records from them.
#[derive(Clone)]
pub(crate) struct Reach {
    layout: Arc<CurrentLayout>,
    replica: Arc<Replica>,
    peers: Arc<Peers>,
}

impl Reach {
    pub(crate) fn new(parts: &CoreParts) -> Self {
        let CoreParts { layout, replica, peers, .. } = parts.clone();
        Self { layout, replica, peers }
    }

    /// Has a node merge records into a vnode. Returns the records that the node took. Those that were purged meanwhile
    /// are missing.
    pub(crate) async fn give(
        &self,
        at: &StateStamp,
        (peer, vnode): (&Peer, VnodeId),
        source: RecordSource,
        mut records: Records,
        deadline: Instant,
    ) -> Result<Records, PeerFailure> {
        let mut tries = 0;
        loop {
            self.number(source, vnode, &mut records);
            let request = match records.as_slice() {
                [] => return Ok(records),
                [(path, record)] => {
                    let path = path.clone();
                    let record = record.clone();
                    Request::Merge { path, table: vnode.table, record, answers: false }
                }
                _ => Request::Push { vnode, records: records.clone() },
            };
            tries += 1;
            match self.peers.call_until_stop(at, peer, request, deadline).await {
                Ok(Answer::Merged(_) | Answer::Pushed(_)) => return Ok(records),
                Ok(_) => return Err(PeerFailure::WrongAnswer),
                Err(PeerFailure::Refused(Refusal::StalePurge(number))) if tries < TRIES => {
                    let again = self.read_again(source, vnode, records, number).await;
                    records = again.map_err(PeerFailure::Refused)?;
                }
                Err(failure) => return Err(failure),
            }
        }
    }

    /// Labels records from a hint or another vnode with the last known purge number of the receiving vnode `to`. Purge
    /// numbers of different vnodes are not comparable.
    fn number(&self, source: RecordSource, to: VnodeId, records: &mut Records) {
        let purge = self.replica.vnodes.purge_number(to);
        match source {
            RecordSource::Hint => self.replica.hints.note_sent(to, purge),
            RecordSource::Replica(from) if from != to => {}
            RecordSource::Replica(_) | RecordSource::Unpurged => return,
        }
        records.iter_mut().for_each(|(_, record)| record.purge = purge);
    }

    /// Refreshes records for a retry, after the vnode `to` has refused them and reported its purge number `number`.
    pub(crate) async fn read_again(
        &self,
        source: RecordSource,
        to: VnodeId,
        mut records: Records,
        number: PurgeNumber,
    ) -> Result<Records, Refusal> {
        match source {
            RecordSource::Unpurged => records.iter_mut().for_each(|(_, it)| it.purge = number),
            RecordSource::Replica(from) if from == to => {
                self.replica.meet_purge_number(to, number).await?;
            }
            RecordSource::Replica(_) | RecordSource::Hint => {
                HintStore::new(&self.replica).adopt_purge_number(to, number).await?;
            }
        }
        let RecordSource::Replica(from) = source else { return Ok(records) };
        let mut again = Records::with_capacity(records.len());
        for (path, _) in records {
            let place = Place::new(from, path);
            match self.replica.carried_when_settled(&place).await {
                Ok(Some(record)) => again.push((place.path, record)),
                // Purged, or damaged here: the receiver gets the record from another replica, if there is one.
                Ok(None) | Err(Refusal::Quarantined) => {}
                Err(refusal) => return Err(refusal),
            }
        }
        Ok(again)
    }

    /// Merges records that a holder has sent, in any epoch with the ring of `layout`. Returns each record's outcome.
    pub(crate) async fn take_from_holder(
        &self,
        layout: &Arc<Layout>,
        vnode: VnodeId,
        records: Records,
        from: (&NodeId, Syncing),
    ) -> Vec<Result<(), Refusal>> {
        let records = &records;
        let deadline = self.holder_deadline();
        let merge = |layout: Arc<Layout>| async move {
            let merged =
                self.replica.merge_all(&layout.stamp, vnode, records.clone(), from, deadline).await;
            let outcomes: Vec<_> = merged.into_iter().map(|(_, merged)| merged.map(drop)).collect();
            if outcomes.contains(&Err(Refusal::StaleEpoch)) { Err(outcomes) } else { Ok(outcomes) }
        };
        self.layout.in_ring_of(layout, merge).await.unwrap_or_else(|outcomes| outcomes)
    }

    /// Asks a node that holds a vnode for some of its data, in any epoch with the ring of `layout`.
    pub(crate) async fn ask_holder(
        &self,
        layout: &Arc<Layout>,
        peer: &Peer,
        request: Request,
    ) -> Result<Answer, PeerFailure> {
        self.peers.call_in_ring(layout, peer, &request, self.holder_deadline()).await
    }

    /// Asks a holder whether each of these vnodes has the same root hash there.
    pub(crate) async fn same_roots(
        &self,
        layout: &Arc<Layout>,
        peer: &Peer,
        roots: Vec<(VnodeId, u64)>,
    ) -> Result<Vec<Option<SameRoot>>, PeerFailure> {
        let asked = roots.len();
        match self.ask_holder(layout, peer, Request::SameRoots(roots)).await? {
            Answer::SameRoots(same) if same.len() == asked => Ok(same),
            _ => Err(PeerFailure::WrongAnswer),
        }
    }

    /// The deadline of a request that is sent to a vnode's holder now.
    pub(crate) fn holder_deadline(&self) -> Instant {
        Instant::now() + self.peers.runtime.time_for_records(HOLDER_TIMEOUT)
    }

    /// Whether records from a holder have to be fetched again, because the holder read them under a lower purge number
    /// than this node's. If so, first makes the holder adopt this node's number. The holder might not learn it
    /// otherwise, because the purge may have failed before reaching the holder.
    pub(crate) async fn must_fetch_again(
        &self,
        layout: &Arc<Layout>,
        peer: &Peer,
        vnode: VnodeId,
        read_under: PurgeNumber,
    ) -> Result<bool, PeerFailure> {
        let purge = self.replica.vnodes.purge_number(vnode);
        if read_under >= purge {
            return Ok(false);
        }
        match self.ask_holder(layout, peer, Request::Adopt { vnode, purge }).await? {
            Answer::Purge(PurgeAnswer::Done(true)) => Ok(true),
            _ => Err(PeerFailure::WrongAnswer),
        }
    }
}
