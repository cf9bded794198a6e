//! Sends a request to one node after another, until it gets a final response or times out.

pub(crate) mod deadline;
mod hints;
mod history;
mod names;
pub(crate) mod nodes;
pub(crate) mod pace;
pub(crate) mod request;
mod sender;
mod turns;

pub(crate) use request::Outgoing;
pub(crate) use sender::{Refusal, Sender};
