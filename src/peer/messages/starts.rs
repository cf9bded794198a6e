//! Peer messages that announce a node's boot, and detect a rolled-back data directory (correctness, section 11).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Hello, HelloAnswer, PastBoot};
use crate::PeerAddress;
use starling_protocol::changes::Witness;
use starling_protocol::cluster::StateStamp;
use starling_protocol::cluster::formation::{Founder, Offer};
use starling_protocol::cluster::renewal::Renewal;
use starling_types::{BootNumber, ClusterId, PurgeNumber, VnodeId};

/// Identifies a node's boot, and a disk position reached during that boot. Every message carries its sender's mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    pub start: PastBoot,
    /// The sequence number of an fsynced write.
    pub position: u64,
}

impl Mark {
    /// Converts the mark to the shorter form that is stored in the position of a change feed reader.
    pub const fn to_witness(self) -> Witness {
        let nonce = (self.start.nonce as u32).to_be_bytes();
        Witness { start: self.start.number.get(), nonce, sequence: self.position }
    }

    /// The mark at a fixed length, which is cheaper to write than postcard's numbers.
    pub(super) fn to_bytes(self) -> [u8; 24] {
        let mut bytes = [0; 24];
        let numbers = [self.start.number.get(), self.start.nonce, self.position];
        for (chunk, number) in bytes.as_chunks_mut::<8>().0.iter_mut().zip(numbers) {
            *chunk = number.to_le_bytes();
        }
        bytes
    }

    /// The reverse of [`Mark::to_bytes`].
    pub(super) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (&[number, nonce, position], []) = bytes.as_chunks::<8>() else { return None };
        let number = BootNumber::new(u64::from_le_bytes(number));
        let start = PastBoot { number, nonce: u64::from_le_bytes(nonce) };
        Some(Self { start, position: u64::from_le_bytes(position) })
    }
}

/// Details of a boot that [`Hello`] has no fields for.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct StartReport {
    /// The last disk position of each earlier boot.
    pub ends: Vec<Mark>,
    /// The latest boot at which the node knew that its directory may have been rolled back. That rollback explains any
    /// writes that are missing from earlier boots, so they are not reported as a new one.
    pub restored: BootNumber,
    /// The directory is *behind*: it may have been rolled back. The node does not vote until it has caught up.
    pub is_behind: bool,
    /// The node's peer address during this boot.
    pub address: Option<PeerAddress>,
}

impl StartReport {
    /// Whether the data directory has all writes up to `seen`, a boot and disk position that a peer observed. Also true
    /// if `seen` is older than all recorded boots.
    pub fn covers(&self, hello: &Hello, seen: Mark) -> bool {
        if self.restored > seen.start.number {
            return true;
        }
        if hello.history.contains(&seen.start) {
            let end = self.ends.iter().find(|end| end.start == seen.start);
            return end.is_none_or(|end| end.position >= seen.position);
        }
        hello.history.last().is_some_and(|oldest| seen.start.number < oldest.number)
    }
}

/// Whether a data directory has lost writes up to a witness, and no peer has noticed that. `now` names its present start.
/// `ends` and `restored` are as in [`StartReport`]. `None` if a peer has noticed such a loss: the directory is then only
/// as complete as the peers from which it was filled.
pub fn lacks_unnoticed(
    ends: &[Mark],
    restored: BootNumber,
    now: Witness,
    seen: Witness,
) -> Option<bool> {
    let mut witnesses = ends.iter().map(|end| end.to_witness());
    let is_whole = match witnesses.find(|end| end.is_of_same_start(&seen)) {
        Some(end) => end.sequence >= seen.sequence,
        // The directory records only its most recent boots. Accept a witness from the current boot, or from one too old
        // to be recorded.
        None => {
            let oldest = ends.last().map_or(now, |end| end.to_witness());
            now.is_of_same_start(&seen) || seen.start < oldest.start
        }
    };
    (is_whole || restored.get() <= seen.start).then_some(!is_whole)
}

/// A node's knowledge of a peer's data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Opinion {
    /// The peer's latest known boot, and the highest disk position seen in it.
    pub mark: Mark,
    /// In the boot that `mark` names, the directory lacks writes that it had in an earlier boot.
    pub is_lacking: bool,
}

/// Announces the sender's current boot. May be sent repeatedly.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Greeting {
    /// The sender's current boot.
    pub hello: Hello,
    pub report: StartReport,
    /// The sender's knowledge of the receiver's data directory.
    pub opinion: Option<Opinion>,
    /// The sender's key. When the receiver later greets the sender, it uses this key to verify the response's
    /// `GreetingAnswer::proof`. Responses never contain a key.
    pub key: Option<u128>,
    /// The value that the receiver must hash into `GreetingAnswer::proof`.
    pub challenge: u128,
}

/// The response to a [`Greeting`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GreetingAnswer {
    pub answer: HelloAnswer,
    pub report: StartReport,
    /// The responder's knowledge of the greeter's data directory.
    pub opinion: Option<Opinion>,
    /// The responder has recorded the greeter's boot, and fsynced it.
    pub is_kept: bool,
    /// A keyed hash over the challenge and the address in the report.
    pub proof: u128,
}

/// A node's purge numbers, for a peer whose directory was rolled back.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PurgeNumbers {
    /// The node's cluster state.
    pub stamp: StateStamp,
    /// The responder's own directory may have been rolled back too.
    pub is_behind: bool,
    /// The node's vnodes in ascending order, each with its current purge number and the highest one that it has
    /// promised to adopt.
    pub vnodes: Vec<(VnodeId, PurgeNumber, PurgeNumber)>,
}

/// Facts about a node's vnodes that [`PurgeNumbers`] lacks.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct VnodeDetails {
    /// Has only the vnodes that track their deletions.
    pub deletions: BTreeMap<VnodeId, LastDeletion>,
    pub incomplete: BTreeSet<VnodeId>,
}

/// An upper bound for the last purge that has deleted keys of a vnode. A purge that has only begun does not count.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastDeletion {
    /// No key was deleted under a greater purge number.
    pub number: PurgeNumber,
    /// No key was deleted in a later cluster state.
    pub state: StateStamp,
}

/// The response to a node that is looking for peers to form a cluster with.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Newcomer {
    /// The responder's entry for the cluster state.
    pub founder: Founder,
    /// The cluster that the responder already belongs to.
    pub cluster: Option<ClusterId>,
    /// The responder's current offer to form a cluster.
    pub offer: Option<Offer>,
    /// Set if the responder was started with `--new-cluster`.
    pub renewal: Option<Renewal>,
    /// The addresses of the nodes that have sent the responder a `Request::Survey`.
    pub callers: Vec<PeerAddress>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mark(number: u64, nonce: u64, position: u64) -> Mark {
        Mark { start: PastBoot { number: BootNumber::new(number), nonce }, position }
    }

    #[test]
    fn a_directory_covers_a_start_only_up_to_its_recorded_end() {
        let ends = vec![mark(4, 40, 900), mark(3, 30, 500)];
        let history = ends.iter().map(|end| end.start).collect();
        let http = String::new();
        let software = String::new();
        let hello = Hello { boot: BootNumber::new(5), nonce: 50, history, http, software };
        let report = StartReport { ends, ..StartReport::default() };
        for (seen, is_covered) in [
            (mark(4, 40, 900), true),
            (mark(4, 40, 901), false),
            // A write of boot 3 is missing, even though boot 4 reached a higher disk position.
            (mark(3, 30, 501), false),
            (mark(4, 41, 0), false),
            (mark(2, 20, 9_999), true),
        ] {
            assert_eq!(report.covers(&hello, seen), is_covered, "{seen:?}");
            let restored = StartReport { restored: hello.boot, ..report.clone() };
            assert!(restored.covers(&hello, seen), "{seen:?}");
        }
    }
}
