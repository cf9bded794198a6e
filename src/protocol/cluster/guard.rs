//! The access rules that hold for the whole cluster (correctness, section 22).

use serde::{Deserialize, Serialize};

use super::Features;
use starling_types::{AuthMode, GUARD_SINCE};

/// Field number: the [`Guard`].
pub(super) const GUARD: u32 = 61;

/// The rules that every member follows, whatever its own settings lack.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Guard {
    /// The strictest `auth` that a member has in its settings. Nodes without that setting inherit it.
    pub auth: Option<AuthMode>,
    /// All members have proved their credentials, so no peer is served without a proof.
    pub requires_proof: bool,
}

impl Features {
    pub const fn guard(&self) -> Guard {
        self.guard
    }

    /// Does nothing below feature level 6.
    pub fn set_guard(&mut self, guard: Guard) {
        if self.level() >= GUARD_SINCE && guard != self.guard {
            self.set(GUARD, &guard);
            self.guard = guard;
        }
    }
}
