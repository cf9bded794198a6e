//! Reads a vnode's records together with their indexed digests.

use bytes::Bytes;

use crate::disk::Disk;
use crate::layout::Place;
use crate::replica::tree_entry::TreeEntry;
use crate::replica::trees::{PAGE, Trees};
use starling_protocol::causality::Summary;
use starling_storage::schema::parse_record_key;
use starling_storage::{KeyRange, ReadError, Space};
use starling_types::VnodeId;

/// A record, and its digest in the indexes.
pub(super) struct Indexed {
    pub(super) place: Place,
    pub(super) stored: Bytes,
    digest: Option<u64>,
}

impl Indexed {
    /// Whether the record is intact, and matches its indexed digest.
    pub(super) fn is_right(&self) -> bool {
        Summary::from_stored_bytes(&self.stored)
            .is_ok_and(|summary| TreeEntry::of(&summary).in_tree() == self.digest)
    }

    /// Whether the hash tree has the key. Husks are not in the tree.
    pub(super) fn is_in_tree(&self) -> bool {
        self.digest.is_some()
    }
}

/// Reads the next page of a range, with the records' digests. Also returns the remaining range.
pub(super) async fn read_page(
    (disk, trees): (&Disk, &Trees),
    vnode: VnodeId,
    range: &KeyRange,
    is_asked_for: impl Fn(&Bytes) -> bool,
) -> Result<(Vec<Indexed>, Option<KeyRange>), ReadError> {
    let (records, next) = read_records(disk, vnode, range, is_asked_for).await?;
    Ok((with_digests(trees, records).await?, next))
}

/// Like [`read_page`], without the digests.
pub(super) async fn read_records(
    disk: &Disk,
    vnode: VnodeId,
    range: &KeyRange,
    is_asked_for: impl Fn(&Bytes) -> bool,
) -> Result<(Vec<(Place, Bytes)>, Option<KeyRange>), ReadError> {
    let page = disk.store.scan(Space::Records, range.clone(), PAGE).await?;
    let records = page.entries.into_iter().filter(|(key, _)| is_asked_for(key));
    let records = records.filter_map(|(key, stored)| {
        let (_, path) = parse_record_key(&key).ok()?;
        Some((Place::new(vnode, path), stored))
    });
    Ok((records.collect(), page.next.map(|next| range.clone().resume_at(next))))
}

/// Looks up the digest of each record. Digests have another order than records, so each may take a read of the disk.
pub(super) async fn with_digests(
    trees: &Trees,
    records: Vec<(Place, Bytes)>,
) -> Result<Vec<Indexed>, ReadError> {
    let (places, stored): (Vec<Place>, Vec<Bytes>) = records.into_iter().unzip();
    let digests = trees.stored_digests(&places).await?;
    let indexed = places.into_iter().zip(stored).zip(digests);
    Ok(indexed.map(|((place, stored), digest)| Indexed { place, stored, digest }).collect())
}
