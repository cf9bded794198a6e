//! Reads the records of some buckets in one vnode, and skips those of the others.

use bytes::Bytes;

use starling_storage::schema::{bucket_range, parse_record_key, vnode_range};
use starling_storage::{Page, ReadError, ScanLimit, Space, Store};
use starling_types::{Bucket, VnodeId};

/// The size of a page that may begin in a bucket that is skipped. That bucket's values may be large.
const PROBE: ScanLimit = ScanLimit { entries: 16, bytes: 16 << 10 };

/// A position in a vnode. The cost of a walk follows the records that the vnode has, not the number of buckets.
#[derive(Clone, Debug)]
pub(super) struct VnodeWalk {
    pub vnode: VnodeId,
    next: Bytes,
    /// Whether the record at `next` is known to be wanted.
    is_in_wanted: bool,
}

impl VnodeWalk {
    pub(super) fn new(vnode: VnodeId) -> Self {
        Self { vnode, next: Bytes::new(), is_in_wanted: false }
    }

    /// The next wanted records, possibly none. `first_from` gives the first wanted bucket from a name on. The walk has
    /// ended if the page has no `next`.
    pub(super) async fn next_page(
        &mut self,
        store: &dyn Store,
        limit: ScanLimit,
        first_from: impl Fn(&Bucket) -> Option<Bucket>,
    ) -> Result<Page, ReadError> {
        let rest = vnode_range(self.vnode).resume_at(self.next.clone());
        let limit = if self.is_in_wanted { limit } else { PROBE };
        let Page { mut entries, next } = store.scan(Space::Records, rest, limit).await?;
        let bucket_of = |key: &Bytes| parse_record_key(key).ok().map(|(_, path)| path.bucket);
        let is_wanted = |bucket: &Bucket| first_from(bucket).as_ref() == Some(bucket);
        entries.retain(|(key, _)| bucket_of(key).as_ref().is_some_and(is_wanted));
        let skipped = next.as_ref().and_then(bucket_of).filter(|bucket| !is_wanted(bucket));
        let next = match &skipped {
            Some(skipped) => {
                first_from(skipped).map(|first| bucket_range(self.vnode, &first).start)
            }
            None => next,
        };
        self.next = next.clone().unwrap_or_default();
        self.is_in_wanted = skipped.is_none();
        Ok(Page { entries, next })
    }
}
