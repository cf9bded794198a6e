//! The authorization table for peer requests.
//!
//! It applies only with TLS, which names the sender. Without TLS, a sender that is served at all may send any request.

use super::{Request, UpgradeAsk};
use starling_protocol::cluster::Change;
use starling_types::NodeId;

/// The senders that are allowed to make a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Asker {
    /// Any node with a certificate from the cluster's certificate authority. Used to greet, form a cluster or join.
    AnyNode,
    /// A cluster member, even if its cluster state differs from the receiver's.
    MemberInAnyState,
    /// A cluster member with the same cluster state as the receiver.
    Member,
}

impl Request {
    /// The senders that may make this request.
    pub const fn asker(&self) -> Asker {
        match self {
            Self::State
            | Self::Join(_)
            | Self::StateAfter(_)
            | Self::Announce(_)
            | Self::FoundWithAll(_)
            | Self::Describe
            | Self::Apply(_)
            | Self::Found(_)
            | Self::Hello(_)
            | Self::Greet(_)
            | Self::Survey(_) => Asker::AnyNode,
            Self::Learn(_)
            | Self::LearnDelta(_)
            | Self::Keep(_)
            | Self::KeepDelta(_)
            | Self::Recover(_)
            | Self::PurgeNumbers
            | Self::Health(_)
            | Self::Upgrade(UpgradeAsk::Introduce) => Asker::MemberInAnyState,
            Self::ReadHints { .. }
            | Self::Merge { .. }
            | Self::Hint { .. }
            | Self::Inspect { .. }
            | Self::Census(_)
            | Self::Sizes(..)
            | Self::PullNotes
            | Self::AllNotes
            | Self::Witness(_)
            | Self::Dropped
            | Self::Index(_)
            | Self::Page { .. }
            | Self::Digests { .. }
            | Self::Husks { .. }
            | Self::Fetch { .. }
            | Self::Lacks { .. }
            | Self::SameRoots(_)
            | Self::Take { .. }
            | Self::Adopt { .. }
            | Self::Roots(_)
            | Self::Branches(_)
            | Self::Leaves(_)
            | Self::Keys(_)
            | Self::Deliver(_)
            | Self::Push { .. }
            | Self::Purge { .. }
            | Self::AcceptLoss
            | Self::Vote(_)
            | Self::AcceptDelta(_)
            | Self::Candidates
            | Self::UsedNames(_)
            | Self::Parts(..)
            | Self::KeysOfParts(..)
            | Self::DigestsOfOtherLeaves { .. }
            | Self::PageOfOtherRecords { .. }
            | Self::Progress
            | Self::Upgrade(_)
            | Self::Bundle(_)
            | Self::List(_)
            | Self::Changes(_)
            | Self::Holdings { .. }
            | Self::Exact(_)
            | Self::Status => Asker::Member,
            Self::Retired3(never)
            | Self::Retired33(never)
            | Self::Retired34(never)
            | Self::Retired37(never)
            | Self::Retired43(never)
            | Self::Retired47(never) => match *never {},
        }
    }
}

/// Whether `change` only joins or rejoins the node `id`. A node may request nothing else on its own behalf.
pub fn only_joins(change: &Change, id: &NodeId) -> bool {
    let Change { join, leave, replace, dead, weight, zone, buckets, accept_loss } = change;
    let is_joining = join.iter().all(|joiner| joiner.id == *id)
        && replace.iter().all(|(old, joiner)| old == id && joiner.id == *id);
    let does_more = !leave.is_empty()
        || !dead.is_empty()
        || !weight.is_empty()
        || !zone.is_empty()
        || !buckets.is_empty()
        || *accept_loss;
    is_joining && !does_more
}
