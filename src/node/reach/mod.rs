//! Reaches replicas, on this node or on others.
//!
//! [`Calls`] asks about the keys of a client's request, with one message for each node. [`Reach`] moves records between
//! replicas, and retries if a purge happens while they are in transit.

mod calls;
mod records;

pub(crate) use self::calls::{Answered, CallAnswer, Calls, Question};
pub(crate) use self::records::{Reach, RecordSource};
