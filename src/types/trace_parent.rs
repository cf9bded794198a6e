//! Identifies a span, so that another node can continue its trace.

use std::num::{NonZeroU64, NonZeroU128};

use serde::{Deserialize, Serialize};

/// A span that is being recorded. The ids follow W3C Trace Context, which forbids zero.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TraceParent {
    pub trace: NonZeroU128,
    pub span: NonZeroU64,
}
