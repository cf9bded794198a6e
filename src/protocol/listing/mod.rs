//! Listing a bucket's keys: the replicas' responses, their merge into one page, and the cursor of the next page.

mod copy_point;
mod cursor;
mod deleted;
mod merge;

pub use copy_point::CopyPoint;
pub use cursor::{Cursor, CursorError, Selection};
pub use deleted::{Checkpoint, ListSteps, last_common_checkpoint};
pub use merge::{FoundRecord, ListedPage, ListedRecord, MergedPage, merge};
