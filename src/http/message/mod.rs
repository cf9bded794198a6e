//! HTTP messages: parsing the parts of a request, and building responses and errors. Nothing here has state that requests
//! share.

pub(crate) mod accept;
pub(crate) mod answer;
pub(crate) mod digests;
pub mod error;
pub(crate) mod headers;
pub(crate) mod hosts;
pub(crate) mod late;
pub(crate) mod limits;
pub(crate) mod origin;
pub mod parameters;
pub mod preconditions;
pub(crate) mod query;
pub(crate) mod range;
pub mod target;
pub(crate) mod unread;
