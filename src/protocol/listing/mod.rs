//! Listing the keys of a bucket: what replicas answer, how their answers become one page, and where the next page
//! begins.

mod copy_point;
mod cursor;
mod deleted;
mod merge;

pub use copy_point::CopyPoint;
pub use cursor::{Cursor, CursorError, Selection};
pub use deleted::{Checkpoint, ListSteps, last_common_checkpoint};
pub use merge::{FoundRecord, ListedPage, ListedRecord, MergedPage, merge};
