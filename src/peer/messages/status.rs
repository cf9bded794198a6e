//! A node's status report, for display to operators.
//!
//! Fields are tagged with numbers, so that later releases can add more. A receiver skips unknown fields and uses
//! defaults for missing ones.

use serde::{Deserialize, Serialize};

use super::{ExactTrouble, MemberReport, Refusal};
use starling_protocol::tagged::Tagged;
use starling_types::{Bucket, NodeId, PartitionId, VnodeId};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(from = "Tagged", into = "Tagged")]
pub struct Status {
    /// When the node was started, in ms since 1970.
    pub started_ms: u64,
    /// The size of the data files.
    pub disk_bytes: u64,
    /// Free disk space, if the system reports it.
    pub free_bytes: Option<u64>,
    /// Set if the node rejects writes, with the reason.
    pub refuses_writes: Option<Refusal>,
    /// The vnodes that may lack acknowledged data.
    pub incomplete: VnodeSet,
    /// The number of damaged records that could not be replaced yet.
    pub damaged_keys: u64,
    /// The number of damaged keys without an intact copy on any replica.
    pub lost_keys: u64,
    /// Hashes of the first lost keys, to deduplicate the reports of several replicas.
    pub lost: Vec<u64>,
    /// The kinds of alarms raised recently.
    pub alarms: Vec<String>,
    /// Client requests for keys since the node started.
    pub requests: Requests,
    /// Whether the node has shed many requests in the last minute.
    pub is_overloaded: bool,
    /// Latencies over the last minute: read p50, read p99, write p50, write p99. `None` without requests.
    pub latencies_us: [Option<u32>; 4],
    /// The stored hints, by target.
    pub hints: Vec<KeptHints>,
    /// The state of anti-entropy with each peer.
    pub comparisons: Vec<Comparison>,
    /// Background tasks.
    pub tasks: Vec<Task>,
    /// Whether both ports use TLS. `None` if the node's release does not report it.
    pub tls: Option<bool>,
    /// The name of the authentication mode. Empty if not reported.
    pub auth: String,
    /// The node serves unauthenticated clients, even from other machines.
    pub is_open: bool,
    /// The node has neither a certificate nor a `cluster.secret`.
    pub lacks_credentials: bool,
    /// Fingerprints of the secrets accepted for context tokens. The first secret seals new tokens. Empty if not
    /// reported.
    pub secrets: Vec<u32>,
    /// The earliest expiry of a certificate that the node needs, in seconds since 1970. `None` without certificates, or
    /// if not reported.
    pub certificates_end: Option<i64>,
    /// The node's wall clock when it responded, in ms since 1970. `None` if its release does not report it.
    pub now_ms: Option<u64>,
    /// The median duration of recent disk syncs.
    pub sync_ms: u64,
    /// Set while the node does not serve yet. All other fields are then empty.
    pub starting: Option<StartStage>,
    /// The exact buckets in which the node has a problem or pending work.
    pub exact: Vec<(Bucket, ExactTrouble)>,
    /// The group members that run on the node.
    pub members: Vec<MemberReport>,
    /// Peers that count as up, but that this node can't reach.
    pub unreached: Vec<NodeId>,
    /// The names and values of the settings that limit what clients may store. Only below feature level 6.
    pub limits: Vec<(String, u64)>,
    /// The states of the node's indexes.
    pub builds: Vec<super::BuildReport>,
    /// Sentences that name the files behind the alarms.
    pub files: Vec<String>,
    /// Set while the node has stepped aside for more than a moment.
    pub symptom: Option<super::Symptom>,
    /// While the disk is full: the bucket whose expired values take the most space on the node, and their size.
    pub expired: Option<(Bucket, u64)>,
    /// The age of each history that a follower has reported to this node, in ms.
    pub history_ages_ms: Vec<(Bucket, u64)>,
    /// Set once a node with `shutdown_keeps_quorum` has got SIGTERM.
    pub stop: Option<StopStage>,
    /// The names and values of the settings that should be equal on all nodes. Empty below feature level 6.
    pub settings: Vec<(String, String)>,
}

/// The progress of a stop that must not cost a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StopStage {
    /// The node stays for now.
    Waiting,
    /// The node is stopping, or is deciding whether it may.
    Stopping,
}

/// The startup stage of a node that does not serve yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StartStage {
    /// The node is opening its store.
    Opening,
    /// Opening the store has failed for this reason, and is tried again.
    Stuck(String),
    /// The store is open. The text says why the node does not serve yet.
    Waiting(String),
}

impl Status {
    /// The status of a node that does not serve yet.
    pub fn of_start(stage: StartStage) -> Box<Self> {
        Box::new(Self { starting: Some(stage), ..Self::default() })
    }

    /// Whether this node accepts the context tokens that `other` issues. True if either reports no secrets.
    pub fn takes_contexts_of(&self, other: &Self) -> bool {
        let sealed = other.secrets.first();
        self.secrets.is_empty() || sealed.is_none_or(|mark| self.secrets.contains(mark))
    }
}

/// How many requests a node has answered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Requests {
    pub reads: u64,
    pub writes: u64,
    /// Requests rejected because of overload.
    pub refused: u64,
    /// Failed requests, excluding client errors.
    pub failed: u64,
}

/// The hints that a node keeps for one target.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptHints {
    /// A node, or `any`.
    pub target: String,
    pub count: u64,
    /// The size of the hints, including their keys.
    pub bytes: u64,
    /// The age of the oldest hint.
    pub oldest_seconds: u64,
}

/// The state of anti-entropy between a node and one peer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Comparison {
    /// The other node.
    pub node: NodeId,
    /// How many vnodes both hold.
    pub vnodes: u64,
    /// The age, in seconds, of the oldest confirmation that a shared vnode is equal on both nodes.
    pub oldest_proof: f64,
    /// Records that were exchanged.
    pub records: u64,
    /// Bytes that were exchanged.
    pub bytes: u64,
}

/// Recurring work of a node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Task {
    pub name: String,
    /// The state, as the API names it.
    pub state: String,
    /// Seconds spent in this state.
    pub since: f64,
    /// The task's progress, or the reason why it is waiting or has failed.
    pub detail: Option<String>,
}

/// A run-length encoded set of vnodes. Runs are long, because a node that lacks data often lacks it in all vnodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VnodeSet(Vec<(VnodeId, u32)>);

impl VnodeSet {
    /// `vnodes` must be in ascending order.
    pub fn new(vnodes: impl IntoIterator<Item = VnodeId>) -> Self {
        let mut runs: Vec<(VnodeId, u32)> = Vec::new();
        for vnode in vnodes {
            match runs.last_mut() {
                Some((first, length)) if behind(*first, *length) == vnode => *length += 1,
                _ => runs.push((vnode, 1)),
            }
        }
        Self(runs)
    }

    pub fn has(&self, vnode: VnodeId) -> bool {
        let after = self.0.partition_point(|(first, _)| *first <= vnode);
        let run = after.checked_sub(1).map(|at| self.0[at]);
        run.is_some_and(|(first, length)| {
            let until = first.partition.get().saturating_add(length);
            first.table == vnode.table && vnode.partition.get() < until
        })
    }

    pub fn count(&self) -> u64 {
        self.0.iter().map(|(_, length)| u64::from(*length)).sum()
    }
}

/// The vnode after a run.
fn behind(first: VnodeId, length: u32) -> VnodeId {
    VnodeId { partition: PartitionId::new(first.partition.get().saturating_add(length)), ..first }
}

impl From<Tagged> for Status {
    fn from(fields: Tagged) -> Self {
        Self {
            started_ms: fields.get(1).unwrap_or_default(),
            disk_bytes: fields.get(2).unwrap_or_default(),
            free_bytes: fields.get(3),
            refuses_writes: fields.get(4),
            incomplete: fields.get(5).unwrap_or_default(),
            damaged_keys: fields.get(6).unwrap_or_default(),
            lost_keys: fields.get(7).unwrap_or_default(),
            lost: fields.get(14).unwrap_or_default(),
            alarms: fields.get(8).unwrap_or_default(),
            requests: fields.get(9).unwrap_or_default(),
            is_overloaded: fields.get(10).unwrap_or_default(),
            latencies_us: fields.get(11).unwrap_or_default(),
            hints: fields.get(12).unwrap_or_default(),
            comparisons: fields.get(13).unwrap_or_default(),
            tasks: fields.get(15).unwrap_or_default(),
            tls: fields.get(16),
            auth: fields.get(20).unwrap_or_default(),
            is_open: fields.get(21).unwrap_or_default(),
            lacks_credentials: fields.get(24).unwrap_or_default(),
            secrets: fields.get(22).unwrap_or_default(),
            certificates_end: fields.get(23),
            now_ms: fields.get(30),
            sync_ms: fields.get(31).unwrap_or_default(),
            starting: fields.get(32),
            exact: fields.get(50).unwrap_or_default(),
            members: fields.get(51).unwrap_or_default(),
            unreached: fields.get(52).unwrap_or_default(),
            limits: fields.get(53).unwrap_or_default(),
            builds: fields.get(54).unwrap_or_default(),
            files: fields.get(60).unwrap_or_default(),
            symptom: fields.get(61),
            expired: fields.get(62),
            history_ages_ms: fields.get(63).unwrap_or_default(),
            stop: fields.get(64),
            settings: fields.get(70).unwrap_or_default(),
        }
    }
}

impl From<Status> for Tagged {
    fn from(status: Status) -> Self {
        let mut fields = Self::default();
        fields.set(1, &status.started_ms);
        fields.set(2, &status.disk_bytes);
        if let Some(free) = &status.free_bytes {
            fields.set(3, free);
        }
        if let Some(refusal) = &status.refuses_writes {
            fields.set(4, refusal);
        }
        fields.set(5, &status.incomplete);
        fields.set(6, &status.damaged_keys);
        fields.set(7, &status.lost_keys);
        fields.set(8, &status.alarms);
        fields.set(9, &status.requests);
        fields.set(10, &status.is_overloaded);
        fields.set(11, &status.latencies_us);
        fields.set(12, &status.hints);
        fields.set(13, &status.comparisons);
        fields.set(14, &status.lost);
        fields.set(15, &status.tasks);
        if let Some(tls) = &status.tls {
            fields.set(16, tls);
        }
        fields.set(20, &status.auth);
        fields.set(21, &status.is_open);
        fields.set(24, &status.lacks_credentials);
        fields.set(22, &status.secrets);
        if let Some(end) = &status.certificates_end {
            fields.set(23, end);
        }
        if let Some(now_ms) = &status.now_ms {
            fields.set(30, now_ms);
        }
        fields.set(31, &status.sync_ms);
        if let Some(stage) = &status.starting {
            fields.set(32, stage);
        }
        if !status.exact.is_empty() {
            fields.set(50, &status.exact);
        }
        if !status.members.is_empty() {
            fields.set(51, &status.members);
        }
        if !status.unreached.is_empty() {
            fields.set(52, &status.unreached);
        }
        if !status.limits.is_empty() {
            fields.set(53, &status.limits);
        }
        if !status.builds.is_empty() {
            fields.set(54, &status.builds);
        }
        if !status.files.is_empty() {
            fields.set(60, &status.files);
        }
        if let Some(symptom) = &status.symptom {
            fields.set(61, symptom);
        }
        if let Some(expired) = &status.expired {
            fields.set(62, expired);
        }
        if !status.history_ages_ms.is_empty() {
            fields.set(63, &status.history_ages_ms);
        }
        if let Some(stop) = &status.stop {
            fields.set(64, stop);
        }
        if !status.settings.is_empty() {
            fields.set(70, &status.settings);
        }
        fields
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use starling_types::ReplicationFactor;

    fn vnode(n: u8, partition: u32) -> VnodeId {
        let table = ReplicationFactor::new(n).expect("a factor");
        VnodeId { table, partition: PartitionId::new(partition) }
    }

    #[test]
    fn a_vnode_set_contains_exactly_its_inputs() {
        let held = [(2, 3), (3, 0), (3, 1), (3, 2), (3, 7)].map(|(n, p)| vnode(n, p));
        let set = VnodeSet::new(held);
        assert_eq!((set.count(), set.0.len()), (5, 3));
        for n in 1..=4 {
            for partition in 0..10 {
                let vnode = vnode(n, partition);
                assert_eq!(set.has(vnode), held.contains(&vnode), "{vnode}");
            }
        }
        assert!(!VnodeSet::default().has(vnode(3, 0)));
    }

    #[test]
    fn contexts_are_accepted_if_their_secret_is_known() {
        let with = |secrets: &[u32]| Status { secrets: secrets.to_vec(), ..Status::default() };
        let [before, changing, after] = [with(&[1]), with(&[2, 1]), with(&[2])];
        assert!(changing.takes_contexts_of(&before) && after.takes_contexts_of(&changing));
        assert!(!before.takes_contexts_of(&changing) && !after.takes_contexts_of(&before));
        let silent = Status::default();
        assert!(silent.takes_contexts_of(&after) && after.takes_contexts_of(&silent));
    }

    #[test]
    fn a_status_is_read_though_fields_are_missing_or_new() {
        let status = Status {
            started_ms: 5,
            free_bytes: Some(7),
            refuses_writes: Some(Refusal::DiskFull),
            incomplete: VnodeSet::new([vnode(3, 1)]),
            latencies_us: [Some(1), None, None, Some(9)],
            now_ms: Some(11),
            sync_ms: 500,
            starting: Some(StartStage::Stuck("no space".into())),
            ..Status::default()
        };
        let mut fields = Tagged::from(status.clone());
        fields.set(9_999, &"of a later release");
        let bytes = postcard::to_vec(&fields).expect("encodes");
        assert_eq!(postcard::from_bytes::<Status>(&bytes).as_ref(), Ok(&status));
        let nothing = postcard::to_vec(&Tagged::default()).expect("encodes");
        assert_eq!(postcard::from_bytes::<Status>(&nothing), Ok(Status::default()));
    }
}
