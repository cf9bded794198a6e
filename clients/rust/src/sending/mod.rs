//! Sends requests to one node after the other, until an answer settles them or time is up.

pub(crate) mod deadline;
mod history;
mod names;
pub(crate) mod nodes;
pub(crate) mod request;
mod sender;
mod turns;

pub(crate) use request::Outgoing;
pub(crate) use sender::{Refusal, Sender};
