//! HTTP messages: parsing the parts of a request, and building responses and errors. Nothing here has state that requests
//! share.

pub mod accept;
pub mod answer;
pub mod digests;
pub mod error;
pub mod headers;
pub(crate) mod hosts;
pub mod late;
pub mod limits;
pub mod origin;
pub mod parameters;
pub mod preconditions;
pub mod query;
pub mod range;
pub mod target;
pub mod unread;
