//! The part of backups that knows a node's files: `checkpoints` makes and serves them, and `merged` reads the keys from
//! the checkpoints of several nodes.

mod checkpoints;
mod groups;
pub mod hashes;
pub mod merged;

pub(super) use checkpoints::NodeCheckpoints;
pub use starling_protocol::view::ReadPolicy;
pub use starling_rocks::ScratchMap;
