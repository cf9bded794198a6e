//! Repeats a DELETE that was purged (correctness, section 19, rule 13).

use super::state::DocumentState;
use crate::causality::{Content, EXPIRED_AT_ONCE_MS, New, Origin, Value};

impl DocumentState {
    /// Whether this state has seen any write of a slot.
    pub fn has_slot(&self, slot: u64) -> bool {
        self.slots.contains_key(&slot)
    }

    /// A DELETE that has seen only some slots. As a sibling, it removes their writes and keeps all others. `None` if
    /// that would change nothing. `is_purged` gets each slot's id, and the time of its last write in ms since 1970.
    pub fn deletion_of(&self, is_purged: impl Fn(u64, u64) -> bool) -> Option<New> {
        let mut deletion = Self { slots: self.slots.clone(), ..Self::default() };
        deletion.slots.retain(|id, slot| is_purged(*id, slot.time / 1_000));
        let value = Value { body: deletion.encode().into(), ..Value::default() };
        // A client's DELETE would remove all of a yielding version.
        let origin = if self.replaced.is_some() { Origin::Yielding } else { Origin::Plain };
        let new =
            New { origin, expires_ms: EXPIRED_AT_ONCE_MS, ..New::from(Content::Value(value)) };
        (Self::join_all([self.clone(), deletion]).fields() != self.fields()).then_some(new)
    }
}
