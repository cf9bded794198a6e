//! The rules under which a transaction is applied. A log entry keeps the rules of its feature level for ever, so that all
//! members compute the same rows, whenever they replay it.

use crate::document::JsonRules;
use starling_types::{FeatureLevel, STRICT_BOUNDS_SINCE, SUCCESSORS_SINCE};

#[derive(Clone, Copy, Debug)]
pub(super) struct Rules {
    level: FeatureLevel,
}

impl Rules {
    pub(super) const fn of(level: FeatureLevel) -> Self {
        Self { level }
    }

    /// Whether the entry stores its level and its account.
    pub(super) const fn names_level(self) -> bool {
        self.level.get() >= 4
    }

    /// Whether receipts and reads count with all of their memory, and not only with their values.
    pub(super) const fn counts_memory(self) -> bool {
        self.level.get() >= 4
    }

    pub(super) const fn json(self) -> JsonRules {
        if self.level.get() >= 4 { JsonRules::Lenient } else { JsonRules::Strict }
    }

    /// Whether the outcome names the field of a condition.
    pub(super) const fn names_fields(self) -> bool {
        self.level.get() >= 5
    }

    /// Whether a bound fails if the result lacks its field.
    pub(super) fn has_strict_bounds(self) -> bool {
        self.level >= STRICT_BOUNDS_SINCE
    }

    /// Whether a write is refused if a unique index can't check it.
    pub(super) fn guards_unique_indexes(self) -> bool {
        self.level >= SUCCESSORS_SINCE
    }
}
