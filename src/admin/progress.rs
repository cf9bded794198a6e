//! How long work reports to its caller.

use std::fmt::Debug;
use std::sync::Arc;

pub type Progress = Arc<dyn Observer>;

/// Receives the reports. Each method ignores them by default.
pub trait Observer: Debug + Send + Sync {
    /// A remark or a warning for the operator.
    fn note(&self, _text: &str) {}

    /// A new reason for a wait.
    fn waiting(&self, _reason: &str) {}

    /// Some work begins. It ends when its meter is dropped.
    fn meter(&self, _work: Work) -> Arc<dyn Meter> {
        Arc::new(Unobserved)
    }
}

/// The unit and the amount of some work.
#[derive(Clone, Copy, Debug)]
pub enum Work {
    /// Has a verb for the bytes that are done, such as `copied`.
    Bytes(&'static str, u64),
    /// Nodes hash their files.
    Hashing(u64),
    Steps(u64),
    /// The entries of an import, if they can be counted.
    Entries(Option<u64>),
    Unknown(&'static str),
}

pub trait Meter: Send + Sync {
    fn advance(&self, _amount: u64) {}

    fn describe(&self, _state: String) {}
}

#[derive(Debug)]
pub struct Unobserved;

impl Observer for Unobserved {}

impl Meter for Unobserved {}

/// Formats a note for anything that has a `progress`.
#[macro_export]
macro_rules! note {
    ($holder:expr, $($text:tt)*) => { $holder.progress.note(&format!($($text)*)) };
}
