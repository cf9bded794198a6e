//! What nodes tell one another about their starts (correctness, section 11). Since version 13.

use serde::{Deserialize, Serialize};

use super::{Hello, HelloAnswer, PastBoot};
use crate::PeerAddress;
use starling_protocol::changes::Witness;
use starling_protocol::cluster::StateStamp;
use starling_protocol::cluster::formation::{Founder, Offer};
use starling_protocol::cluster::renewal::Renewal;
use starling_types::{BootNumber, ClusterId, PurgeNumber, VnodeId};

/// A start of a data directory, and how far its store has got. Every message carries the mark of its sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    /// Which start.
    pub start: PastBoot,
    /// The sequence number of an fsynced write.
    pub position: u64,
}

impl Mark {
    /// The mark as a reader's position keeps it.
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

/// What a start says of itself beyond its [`Hello`]. The default stands for a release that says nothing.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct StartReport {
    /// Where the earlier starts ended.
    pub ends: Vec<Mark>,
    /// The last start that began with the knowledge that the directory is behind. It makes up for all earlier ones.
    pub restored: BootNumber,
    /// The directory is behind, and its node does not vote yet.
    pub is_behind: bool,
    /// Where peers reach this start.
    pub address: Option<PeerAddress>,
}

impl StartReport {
    /// Whether the directory has all that a peer has seen of it. Starts older than its whole history pass.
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

/// What a node knows of the data directory that it speaks to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Opinion {
    /// The greatest start, at its greatest position.
    pub mark: Mark,
    /// That start lacks something that an earlier one had.
    pub is_lacking: bool,
}

/// Announces a start, or repeats that.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Greeting {
    /// The sender's start.
    pub hello: Hello,
    /// More about it.
    pub report: StartReport,
    /// About the directory that the envelope is addressed to.
    pub opinion: Option<Opinion>,
    /// With this key, the directory that the envelope is addressed to can check the sender's proofs. No response
    /// ever holds a key.
    pub key: Option<u128>,
    /// What the receiver's proof has to be about.
    pub challenge: u128,
}

/// The response to a [`Greeting`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GreetingAnswer {
    /// What release 0.2.0 answers.
    pub answer: HelloAnswer,
    /// More about the start that answers.
    pub report: StartReport,
    /// About the directory that has greeted. `None` below feature level 2.
    pub opinion: Option<Opinion>,
    /// The start that has greeted is fsynced here.
    pub is_kept: bool,
    /// A keyed hash over the challenge and the address in the report.
    pub proof: u128,
}

/// The purge numbers of a node, for a peer that is behind.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PurgeNumbers {
    /// The node's cluster state.
    pub stamp: StateStamp,
    /// The node is behind too.
    pub is_behind: bool,
    /// Its vnodes in ascending order, each with its purge number and the highest promised one.
    pub vnodes: Vec<(VnodeId, PurgeNumber, PurgeNumber)>,
}

/// What a node tells another one that looks for nodes to form a cluster with.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Newcomer {
    /// The node as it would be listed.
    pub founder: Founder,
    /// The cluster that it belongs to already.
    pub cluster: Option<ClusterId>,
    /// The formation that it is trying.
    pub offer: Option<Offer>,
    /// Set if it was started with `--new-cluster`.
    pub renewal: Option<Renewal>,
    /// The addresses of the nodes that have asked it.
    pub callers: Vec<PeerAddress>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mark(number: u64, nonce: u64, position: u64) -> Mark {
        Mark { start: PastBoot { number: BootNumber::new(number), nonce }, position }
    }

    #[test]
    fn a_directory_covers_a_start_only_as_far_as_that_got_in_it() {
        let ends = vec![mark(4, 40, 900), mark(3, 30, 500)];
        let history = ends.iter().map(|end| end.start).collect();
        let (http, software) = (String::new(), String::new());
        let hello = Hello { boot: BootNumber::new(5), nonce: 50, history, http, software };
        let report = StartReport { ends, ..StartReport::default() };
        for (seen, is_covered) in [
            (mark(4, 40, 900), true),
            (mark(4, 40, 901), false),
            // The later writes of start 4 don't hide the gap.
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
