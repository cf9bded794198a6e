//! Reads the keys of a backup. All copies of a key in all checkpoints, including hints, are merged as replicas merge
//! them. For an exact bucket, only the copy with the latest log is used.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::PathBuf;

use anyhow::Context as _;
use bytes::Bytes;

use super::groups;
use starling_node::Hint;
pub use starling_protocol::causality::Version;
use starling_protocol::causality::{Record, Shown};
use starling_protocol::view::{ReadPolicy, RecordView};
use starling_rocks::CheckpointReader;
use starling_storage::schema::{parse_hint_key, parse_record_key};
use starling_storage::{KeyRange, ScanLimit, Space};
use starling_types::{Bucket, GroupId, Key, NodeId, PartitionId};

const PAGE: ScanLimit = ScanLimit { entries: 512, bytes: 1 << 20 };

/// How many files all checkpoints together keep open. Most systems allow 1,024.
const OPEN_FILES: usize = 600;

/// One node's copies of a bucket's keys in one partition: either its records, or its hints for one target.
#[derive(Clone, Debug)]
struct Copies {
    /// The index of the node.
    node: usize,
    space: Space,
    /// The common prefix of the stored keys. The rest of a stored key is the client's key.
    prefix: Bytes,
}

/// The checkpoints of a backup. All calls block on the disk.
pub struct MergedCheckpoints {
    nodes: Vec<(NodeId, CheckpointReader)>,
    buckets: BTreeMap<Bucket, BTreeMap<PartitionId, Vec<Copies>>>,
    /// Each exact bucket with its group, and the index of the node that has the latest log.
    exact: BTreeMap<Bucket, (GroupId, usize)>,
    /// The last revision of each exact bucket.
    revisions: BTreeMap<Bucket, u64>,
}

impl MergedCheckpoints {
    /// Opens each node's folder. `n_of` returns a bucket's number of replicas, or `None` to leave the bucket out.
    ///
    /// # Errors
    /// Names the node whose checkpoint can't be read.
    pub fn open(
        folders: &[(NodeId, PathBuf)],
        n_of: impl Fn(&Bucket) -> Option<u8>,
    ) -> anyhow::Result<Self> {
        let open_files = (OPEN_FILES / folders.len().max(1)).max(16) as i32;
        let mut merged = Self {
            nodes: Vec::new(),
            buckets: BTreeMap::new(),
            exact: BTreeMap::new(),
            revisions: BTreeMap::new(),
        };
        for (node, (id, folder)) in folders.iter().enumerate() {
            let reader = CheckpointReader::open(folder, open_files);
            merged.nodes.push((id.clone(), reader.with_context(|| unreadable(id))?));
            for space in [Space::Records, Space::Hints] {
                merged.find_copies(node, space, &n_of).with_context(|| unreadable(id))?;
            }
        }
        Ok(merged)
    }

    /// Finds the key ranges in which a node stores each bucket, and adds them to `buckets`. Takes one seek per range.
    fn find_copies(
        &mut self,
        node: usize,
        space: Space,
        n_of: impl Fn(&Bucket) -> Option<u8>,
    ) -> anyhow::Result<()> {
        let mut rest = KeyRange::all();
        while let Some((key, _)) =
            self.nodes[node].1.page(space, &rest, ScanLimit::ONE)?.entries.pop()
        {
            let (vnode, path) = match space {
                Space::Hints => parse_hint_key(&key).map(|(_, vnode, path)| (vnode, path))?,
                _ => parse_record_key(&key)?,
            };
            let prefix = key.slice(..key.len() - path.key.as_bytes().len());
            let behind = KeyRange::prefix(prefix.clone()).end;
            rest = rest.resume_at(behind.expect("the prefix ends with a zero"));
            // Use only records stored under the bucket's current replication factor: they include all acknowledged
            // writes. Records under another factor are either still being moved, or are leftovers. Reading a leftover
            // could bring a purged key back.
            if n_of(&path.bucket).is_some_and(|n| space == Space::Hints || n == vnode.table.get()) {
                let partitions = self.buckets.entry(path.bucket).or_default();
                partitions.entry(vnode.partition).or_default().push(Copies { node, space, prefix });
            }
        }
        Ok(())
    }

    /// Adds an exact bucket, from whichever of the given nodes has the latest log.
    ///
    /// # Errors
    /// Names the node whose checkpoint can't be read.
    pub fn add_exact(
        &mut self,
        bucket: Bucket,
        group: GroupId,
        nodes: &[NodeId],
    ) -> anyhow::Result<()> {
        let mut ranks = Vec::new();
        for (node, (id, reader)) in self.nodes.iter().enumerate() {
            if nodes.contains(id) {
                let stored = groups::open(reader, group).with_context(|| unreadable(id))?;
                ranks.extend(stored.map(|stored| (stored.rank, node, stored.revision)));
            }
        }
        if let Some((_, node, revision)) = ranks.into_iter().max() {
            self.revisions.insert(bucket.clone(), revision);
            self.exact.insert(bucket, (group, node));
        }
        Ok(())
    }

    /// Each exact bucket with the revision of its last write.
    pub const fn revisions(&self) -> &BTreeMap<Bucket, u64> {
        &self.revisions
    }

    /// The buckets that have records, each with the partitions that have some. An exact bucket counts as one partition.
    pub fn buckets(&self) -> BTreeMap<Bucket, BTreeSet<PartitionId>> {
        let all =
            self.buckets.iter().map(|(it, parts)| (it.clone(), parts.keys().copied().collect()));
        all.chain(self.exact.keys().map(|it| (it.clone(), [PartitionId::new(0)].into()))).collect()
    }

    /// The keys of a bucket in one partition that had a value at `now_ms`, in their order, with the versions that a read
    /// would have shown.
    pub fn keys<'a>(
        &'a self,
        place: (&'a Bucket, PartitionId),
        policy: impl Into<ReadPolicy>,
        now_ms: u64,
    ) -> Box<dyn Iterator<Item = anyhow::Result<(Key, Vec<Version>)>> + 'a> {
        let Some(&(group, node)) = self.exact.get(place.0) else {
            return Box::new(self.merged_keys(place, policy.into(), now_ms));
        };
        let (id, reader) = &self.nodes[node];
        match groups::open(reader, group) {
            Ok(stored) => {
                let keys = stored.into_iter().flat_map(move |it| groups::keys(it, group, now_ms));
                Box::new(keys.map(move |key| key.with_context(|| unreadable(id))))
            }
            Err(error) => Box::new(std::iter::once(Err(error.context(unreadable(id))))),
        }
    }

    fn merged_keys(
        &self,
        (bucket, partition): (&Bucket, PartitionId),
        policy: ReadPolicy,
        now_ms: u64,
    ) -> impl Iterator<Item = anyhow::Result<(Key, Vec<Version>)>> {
        let copies = self.buckets.get(bucket).and_then(|parts| parts.get(&partition));
        let cursor = |copies: &Copies| CopyCursor {
            copies: copies.clone(),
            read: VecDeque::new(),
            rest: Some(KeyRange::prefix(copies.prefix.clone())),
        };
        let mut cursors: Vec<CopyCursor> = copies.into_iter().flatten().map(cursor).collect();
        let records = std::iter::from_fn(move || self.next_record(&mut cursors).transpose());
        records.filter_map(move |found| match found {
            Err(error) => Some(Err(error)),
            Ok((key, record)) => match RecordView::of(&record, policy, now_ms).shown {
                Shown::Nothing { .. } => None,
                Shown::One(version) => Some(Ok((key, vec![version]))),
                Shown::Siblings(versions) => Some(Ok((key, versions))),
            },
        })
    }

    /// Takes the smallest key from all cursors that have it, and merges its records.
    fn next_record(&self, cursors: &mut [CopyCursor]) -> anyhow::Result<Option<(Key, Record)>> {
        for cursor in cursors.iter_mut() {
            let (id, reader) = &self.nodes[cursor.copies.node];
            cursor.fill(reader).with_context(|| unreadable(id))?;
        }
        let fronts = cursors.iter().filter_map(|cursor| cursor.read.front());
        let Some(least) = fronts.map(|(key, _)| key.clone()).min() else { return Ok(None) };
        let key = Key::new(least.clone())?;
        let mut merged = Record::absent();
        for cursor in cursors {
            if let Some((_, stored)) = cursor.read.pop_front_if(|(key, _)| *key == least) {
                let id = &self.nodes[cursor.copies.node].0;
                let record = Record::from_stored_bytes(stored)
                    .with_context(|| format!("the record of the key {key} is damaged"))
                    .with_context(|| unreadable(id))?;
                // The result reports anomalies, such as two values with the same dot. Ignore it: the merge has resolved
                // them as a replica would.
                let _ = merged.merge(&record);
            }
        }
        Ok(Some((key, merged)))
    }
}

/// Reads [`Copies`] page by page.
struct CopyCursor {
    copies: Copies,
    /// Keys, and their stored records.
    read: VecDeque<(Bytes, Bytes)>,
    rest: Option<KeyRange>,
}

impl CopyCursor {
    /// Reads until it has a record, or until the range ends.
    fn fill(&mut self, reader: &CheckpointReader) -> anyhow::Result<()> {
        while self.read.is_empty()
            && let Some(rest) = self.rest.take()
        {
            let page = reader.page(self.copies.space, &rest, PAGE)?;
            self.rest = page.next.map(|next| rest.resume_at(next));
            for (key, value) in page.entries {
                // Skip a hint that has no record. It refers to the node's own record, which is read from
                // `Space::Records`.
                let record = match self.copies.space {
                    Space::Hints => Hint::decode(&value).context("a hint is damaged")?.record,
                    _ => Some(value),
                };
                self.read
                    .extend(record.map(|record| (key.slice(self.copies.prefix.len()..), record)));
            }
        }
        Ok(())
    }
}

fn unreadable(node: &NodeId) -> String {
    format!("the data of {node} can't be read (--without {node} restores from the other nodes)")
}
