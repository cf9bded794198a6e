//! What a node says of itself for people. Since version 12.
//!
//! Each field has a number, so that later releases can add some: a receiver skips those that it does not know, and those
//! that are missing have their defaults.

use serde::{Deserialize, Serialize};

use super::{ExactTrouble, MemberReport, Refusal};
use starling_protocol::tagged::Tagged;
use starling_types::{Bucket, NodeId, PartitionId, VnodeId};

/// See the module's head.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(from = "Tagged", into = "Tagged")]
pub struct Status {
    /// When the node was started, in ms since 1970.
    pub started_ms: u64,
    /// The size of its data files.
    pub disk_bytes: u64,
    /// The free space of its disk, if the system tells it.
    pub free_bytes: Option<u64>,
    /// Why it refuses writes, if it does.
    pub refuses_writes: Option<Refusal>,
    /// Its vnodes that may lack acknowledged data.
    pub incomplete: VnodeSet,
    /// How many of its records are damaged and could not be replaced yet.
    pub damaged_keys: u64,
    /// Those of them of which no replica has an undamaged one.
    pub lost_keys: u64,
    /// Hashes of the first lost keys: several replicas may speak of the same one.
    pub lost: Vec<u64>,
    /// The kinds of alarms that it has raised lately.
    pub alarms: Vec<String>,
    /// Clients' requests for keys since its start.
    pub requests: Requests,
    /// Whether it has turned many requests away in the last minute.
    pub is_overloaded: bool,
    /// How long requests took in the last minute, in microseconds: half of the reads, 99 of 100 reads, and the same of
    /// writes; `None` without requests.
    pub latencies_us: [Option<u32>; 4],
    /// The hints that it keeps.
    pub hints: Vec<KeptHints>,
    /// How far its replicas agree with others.
    pub comparisons: Vec<Comparison>,
    /// What it does beside requests.
    pub tasks: Vec<Task>,
    /// Whether both its ports speak TLS; `None`: its release does not say.
    pub tls: Option<bool>,
    /// Whether its callers have to be known: the name of the mode; empty if it does not say.
    pub auth: String,
    /// It serves whoever reaches it, from other machines too.
    pub is_open: bool,
    /// Marks of the secrets whose contexts it takes, first of the one that it seals with; none if it does not say.
    pub secrets: Vec<u32>,
    /// When the first certificate expires that it needs, in seconds since 1970; `None`: it needs none, or does not say.
    pub certificates_end: Option<i64>,
    /// Its wall clock when it responded, in ms since 1970; `None`: its release does not say.
    pub now_ms: Option<u64>,
    /// The median time of its disk's last syncs, in ms.
    pub sync_ms: u64,
    /// Set while the node does not serve yet. All other fields are then empty.
    pub starting: Option<StartStage>,
    /// The exact buckets in which its part is unfinished.
    pub exact: Vec<(Bucket, ExactTrouble)>,
    /// Its running members of groups. Empty below feature level 3.
    pub members: Vec<MemberReport>,
    /// The nodes that count as up, and that its own calls don't reach. Empty below feature level 3.
    pub unreached: Vec<NodeId>,
    /// The names and values of the settings that limit what clients may store. Empty below feature level 3.
    pub limits: Vec<(String, u64)>,
    /// The states of its indexes.
    pub builds: Vec<super::BuildReport>,
}

/// How far a node is that runs and does not serve yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StartStage {
    /// It is opening its store.
    Opening,
    /// Opening the store has failed for this reason, and is tried again.
    Stuck(String),
    /// Its store is open. The text says why it does not serve yet.
    Waiting(String),
}

impl Status {
    /// The status of a node that does not serve yet.
    pub fn of_start(stage: StartStage) -> Box<Self> {
        Box::new(Self { starting: Some(stage), ..Self::default() })
    }

    /// Whether this node takes the contexts that another one hands out, as far as both say.
    pub fn takes_contexts_of(&self, other: &Self) -> bool {
        let sealed = other.secrets.first();
        self.secrets.is_empty() || sealed.is_none_or(|mark| self.secrets.contains(mark))
    }
}

/// How many requests a node has answered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Requests {
    /// Those that read.
    pub reads: u64,
    /// Those that write.
    pub writes: u64,
    /// Those that were turned away because there were too many.
    pub refused: u64,
    /// Those that failed, and not for a mistake of the client's.
    pub failed: u64,
}

/// The hints that a node keeps for one target.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptHints {
    /// A node, or `any`.
    pub target: String,
    /// How many.
    pub count: u64,
    /// Their size, with their keys.
    pub bytes: u64,
    /// The age of the oldest.
    pub oldest_seconds: u64,
}

/// How far a node's replicas agree with those of one other.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Comparison {
    /// The other node.
    pub node: NodeId,
    /// How many vnodes both hold.
    pub vnodes: u64,
    /// The age of the oldest proof that two replicas are the same, in seconds.
    pub oldest_proof: f64,
    /// Records that were exchanged.
    pub records: u64,
    /// Bytes that were moved for that.
    pub bytes: u64,
}

/// Recurring work of a node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Task {
    /// Its name.
    pub name: String,
    /// Its state, as the API names it.
    pub state: String,
    /// For how long it has been so, in seconds.
    pub since: f64,
    /// How far it is, what it waits for, or why it failed.
    pub detail: Option<String>,
}

/// Some vnodes, as runs of neighbours: a node that lacks something often lacks it everywhere.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VnodeSet(Vec<(VnodeId, u32)>);

impl VnodeSet {
    /// Of vnodes in their order.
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

    /// Whether a vnode is one of them.
    pub fn has(&self, vnode: VnodeId) -> bool {
        let after = self.0.partition_point(|(first, _)| *first <= vnode);
        let run = after.checked_sub(1).map(|at| self.0[at]);
        run.is_some_and(|(first, length)| {
            let until = first.partition.get().saturating_add(length);
            first.table == vnode.table && vnode.partition.get() < until
        })
    }

    /// How many they are.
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
    fn a_set_of_vnodes_has_those_that_it_was_made_of() {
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
    fn contexts_are_taken_where_their_secret_is_known() {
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
        let bytes = postcard::to_stdvec(&fields).expect("encodes");
        assert_eq!(postcard::from_bytes::<Status>(&bytes).as_ref(), Ok(&status));
        let nothing = postcard::to_stdvec(&Tagged::default()).expect("encodes");
        assert_eq!(postcard::from_bytes::<Status>(&nothing), Ok(Status::default()));
    }
}
