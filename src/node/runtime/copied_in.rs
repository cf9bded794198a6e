//! The moment at which a copy of a directory was made, and what it has missed since (correctness, section 11, rule 4).

use serde::{Deserialize, Serialize};

use starling_protocol::cluster::{ClusterState, Moves, StateStamp, TransitionId};
use starling_types::LayoutVersion;

/// The cluster state in which a copy was made.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct CopiedIn {
    pub state: StateStamp,
    layout_version: LayoutVersion,
    /// The copy may also have data of the layout before.
    has_formers: bool,
    transition: Option<TransitionId>,
    /// That transition changes the `n` of a bucket.
    moves_buckets: bool,
    /// When the notes about peers were last stored, in ms since 1970. That is roughly when the copy was made.
    pub written_ms: Option<u64>,
}

impl CopiedIn {
    pub(crate) fn new(state: &ClusterState, written_ms: Option<u64>) -> Self {
        Self {
            state: state.stamp(),
            layout_version: state.layout_version,
            has_formers: !state.former.is_empty(),
            transition: state.transition_id(),
            moves_buckets: !Moves::of(state).buckets_now().is_empty(),
            written_ms,
        }
    }

    /// How many transitions have moved data since. 0 after a forced recovery, which may have lost what the copy has.
    pub(crate) fn missed_transitions(&self, now: &ClusterState) -> u64 {
        match now.recovery == self.state.recovery {
            true => now.layout_version.get().saturating_sub(self.layout_version.get()),
            false => 0,
        }
    }

    /// Whether a bucket may have left a vnode of the copy, and have returned. That takes two transitions, or the abort
    /// of one.
    pub(crate) fn may_have_missed_a_return(&self, now: &ClusterState) -> bool {
        let may_be_aborted = self.moves_buckets && !self.is_of_running_transition(now);
        let moves = self.missed_transitions(now) + u64::from(self.has_formers);
        now.recovery == self.state.recovery && (moves >= 2 || may_be_aborted)
    }

    pub(crate) fn has_layout_of(&self, now: &ClusterState) -> bool {
        (self.layout_version, self.transition) == (now.layout_version, now.transition_id())
    }

    pub(crate) fn is_of_running_transition(&self, now: &ClusterState) -> bool {
        self.transition.is_some() && self.transition == now.transition_id()
    }
}
