//! The sending side of a vnode transfer. Also responds to a former holder that is about to drop a vnode, and asks which
//! records this node still lacks (correctness, section 7, rules 11, 12 and 15).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::layout::{Layout, Place};
use crate::replica::edit::{ChangeOptions, Look};
use crate::replica::reading::warm_ahead;
use crate::replica::tree_entry::{Deleted, DeletedKind, decode_digest, leaf_of};
use crate::runtime::instruments::{Instruments, PlantedBug};
use crate::transfer::Source;
use starling_peer::messages::{
    Answer, DigestPage, Page, PurgeAnswer, Refusal, Reply, Request, SameRoot,
};
use starling_protocol::causality::{DecodeError, Summary};
use starling_protocol::merkle::{LeafIndex, unpacked};
use starling_storage::schema::{
    leaf_range, parse_record_key, parse_tree_key, record_key, tree_key, vnode_range,
};
use starling_storage::{KeyRange, ReadError, ScanLimit, Space};
use starling_types::{KeyPath, Order, ReplicationFactor, VnodeId};

/// How many digests one message has.
const DIGESTS: ScanLimit = ScanLimit { entries: 8_192, bytes: 1 << 20 };

/// The limit of one scan over deleted records, for a page of husks.
const PAGE: ScanLimit = ScanLimit { entries: 4_096, bytes: 1 << 20 };

/// The limit of the quick scan that checks whether a vnode may have husks.
const FEW: ScanLimit = ScanLimit { entries: 16, bytes: 16 << 10 };

/// The size limit of the records in one message. A larger record is sent alone.
pub(super) const RECORD_BYTES: usize = 1 << 20;

/// The largest page that is sent.
const MAX_PAGE_BYTES: u32 = 4 << 20;

impl Source {
    /// Answers a node that receives a vnode, or that asks which of its records are missing here.
    pub(crate) async fn answer_receiver(self: &Arc<Self>, request: Request) -> Reply {
        match request {
            Request::Page { vnode, after, max_bytes, to } => {
                if to.is_some() {
                    self.refuse_as_source(vnode)?;
                }
                let range = records_between(vnode, after.as_ref(), None);
                self.answer_page(vnode, range, max_bytes, to, |_, _| true).await
            }
            Request::PageOfOtherRecords { vnode, after, up_to, max_bytes, known } => {
                let range = records_between(vnode, after.as_ref(), up_to.as_ref());
                let known = BTreeSet::from_iter(unpacked(&known));
                let is_other = |key: &Bytes, stored: &Bytes| {
                    !known.contains(&hash_of(&self.runtime.instruments, key, stored))
                };
                self.answer_page(vnode, range, max_bytes, None, is_other).await
            }
            Request::Digests { vnode, to, after, root } => {
                let is_same = || root.is_some() && root == self.replica.trees.known_root(vnode);
                self.digests(vnode, to, after, || {
                    if is_same() { Vec::new() } else { vec![vnode_range(vnode)] }
                })
                .await
            }
            Request::DigestsOfOtherLeaves { vnode, after, leaves } => {
                self.digests(vnode, vnode.table, after, || self.ranges_unlike(vnode, leaves)).await
            }
            Request::Husks { vnode, to, after } => {
                self.refuse_as_source(vnode)?;
                self.husks(vnode, to, after).await.map(Answer::Page)
            }
            Request::Fetch { vnode, paths } => {
                self.refuse_as_source(vnode)?;
                self.answer_fetch(vnode, paths).await
            }
            Request::Lacks { vnode, entries } => {
                self.layout.owned(vnode)?;
                self.replica.trees.refuse_unready(vnode)?;
                let lacking = self.lacking(vnode, entries).await;
                lacking.map(Answer::Lacks).map_err(|_| Refusal::StoreFailed)
            }
            Request::Adopt { vnode, purge } => {
                self.layout.owned(vnode)?;
                if purge > self.replica.vnodes.purge_number(vnode) {
                    self.replica.meet_purge_number(vnode, purge).await?;
                }
                Ok(Answer::Purge(PurgeAnswer::Done(true)))
            }
            Request::SameRoots(roots) => {
                let mut same = Vec::with_capacity(roots.len());
                for (vnode, root) in roots {
                    same.push(self.same_root(vnode, root).await);
                }
                Ok(Answer::SameRoots(same))
            }
            _ => Err(Refusal::Malformed),
        }
    }

    /// Refuses to send a vnode, unless this node is one of its current replicas and has a complete copy.
    fn refuse_as_source(&self, vnode: VnodeId) -> Result<(), Refusal> {
        let layout = self.layout.get().ok_or(Refusal::NotServing)?;
        self.layout.owned(vnode)?;
        if layout.replicas_of(vnode).local.is_none() {
            Err(Refusal::NoReplica)
        } else if self.replica.vnodes.is_incomplete(vnode)
            || self.replica.quarantine.has_any_of(vnode)
        {
            Err(Refusal::Incomplete)
        } else {
            Ok(())
        }
    }

    /// Whether a key is to be sent from `vnode`: its bucket must have the vnode's replication factor now, and the
    /// factor `to` after the transition. False for keys that an earlier transition left behind and that are not handed
    /// over yet.
    pub(crate) fn goes_to(
        &self,
        layout: &Layout,
        vnode: VnodeId,
        path: &KeyPath,
        to: ReplicationFactor,
    ) -> bool {
        let is_at_home = layout.state.factor_of(&path.bucket) == vnode.table
            || self.runtime.instruments.has(PlantedBug::LeftoversTakenIn);
        is_at_home && layout.state.next_factor_of(&path.bucket) == to
    }

    /// A page of digests, of the keys whose replication factor will be `to`. `ranges` chooses the ranges of
    /// `Space::Trees` in which the receiver may differ.
    async fn digests(
        &self,
        vnode: VnodeId,
        to: ReplicationFactor,
        after: Option<KeyPath>,
        ranges: impl FnOnce() -> Vec<KeyRange>,
    ) -> Reply {
        self.refuse_as_source(vnode)?;
        self.replica.trees.refuse_unready(vnode)?;
        let purge = self.replica.vnodes.purge_number(vnode);
        let promised = self.replica.vnodes.promised_purge(vnode);
        let page = self.digests_in(vnode, ranges(), after).await;
        let (mut entries, next) = page.map_err(|_| Refusal::StoreFailed)?;
        let layout = self.layout.get().expect("only a node in a layout is asked");
        entries.retain(|(path, _)| self.goes_to(&layout, vnode, path, to));
        Ok(Answer::Digests(DigestPage { entries, next, purge, promised }))
    }

    /// Ranges of `Space::Trees` that cover all leaves that are not among `theirs`.
    fn ranges_unlike(&self, vnode: VnodeId, theirs: Vec<(LeafIndex, u64)>) -> Vec<KeyRange> {
        let Some(mut mine) = self.replica.trees.known_leaves(vnode) else {
            return vec![vnode_range(vnode)];
        };
        let theirs = BTreeMap::from_iter(theirs);
        let skips_filled = self.runtime.instruments.has(PlantedBug::FilledLeavesSkipped);
        mine.retain(|(leaf, hash)| theirs.get(leaf).is_none_or(|it| it != hash && !skips_filled));
        mine.into_iter().map(|(leaf, _)| leaf_range(vnode, leaf.0)).collect()
    }

    /// Confirms that the vnode's hash tree has `root` now, or had it at the start of this or an earlier epoch.
    /// Otherwise returns `None`.
    async fn same_root(&self, vnode: VnodeId, root: u64) -> Option<SameRoot> {
        self.refuse_as_source(vnode).ok()?;
        let purge = self.replica.vnodes.purge_number(vnode);
        let promised = self.replica.vnodes.promised_purge(vnode);
        let had_root = || {
            let layout = self.layout.get();
            let past_roots = &self.replica.past_roots;
            layout.is_some_and(|now| past_roots.had(&now, &self.replica.vnodes, vnode, root))
        };
        if self.replica.trees.known_root(vnode) != Some(root) && !had_root() {
            return None;
        }
        let first = self.disk.store.scan(Space::Deletes, vnode_range(vnode), FEW).await;
        let may_have_husks = first.map_or(true, |first| {
            first.next.is_some() || first.entries.iter().any(|(_, value)| may_be_husk(value))
        });
        Some(SameRoot { purge, promised, may_have_husks })
    }

    /// A page of the digests in some ranges of a vnode, and the key after which the next page begins.
    pub(super) async fn digests_in(
        &self,
        vnode: VnodeId,
        mut ranges: Vec<KeyRange>,
        after: Option<KeyPath>,
    ) -> Result<(Vec<(KeyPath, u64)>, Option<KeyPath>), ReadError> {
        if let Some(after) = after {
            let key = tree_key(vnode, leaf_of(self.layout.shape(), &after).0, &after);
            ranges = ranges.iter().map(|range| range.resume_behind(&key)).collect();
        }
        ranges.retain(|range| !range.is_empty());
        if ranges.is_empty() {
            return Ok((Vec::new(), None));
        }
        let page = self.disk.store.walk(Space::Trees, ranges, Order::Ascending, DIGESTS).await?;
        let mut entries = Vec::with_capacity(page.entries.len());
        let mut last = None;
        for (key, value) in &page.entries {
            let Ok((_, _, path)) = parse_tree_key(key) else { continue };
            last = Some(path.clone());
            match decode_digest(key, value) {
                Some(digest) => entries.push((path, digest)),
                // The digest is damaged, but the record is there: list it as different, so that the record
                // itself is compared.
                None => {
                    self.replica.trees.doubt(vnode);
                    entries.push((path, 0));
                }
            }
        }
        Ok((entries, page.next.and(last)))
    }

    /// A page of a vnode's husks. None may be left out: a node that reconciles with this replica relies on
    /// it.
    pub(crate) async fn husks(
        self: &Arc<Self>,
        vnode: VnodeId,
        to: ReplicationFactor,
        after: Option<KeyPath>,
    ) -> Result<Page, Refusal> {
        let layout = self.layout.get().expect("only a node in a layout is asked");
        let purge = self.replica.vnodes.purge_number(vnode);
        let range = records_between(vnode, after.as_ref(), None);
        let page = self.disk.store.scan(Space::Deletes, range, PAGE).await;
        let page = page.map_err(|_| Refusal::StoreFailed)?;
        let mut places = Vec::new();
        let mut last = None;
        for (key, value) in &page.entries {
            let Ok((_, path)) = parse_record_key(key) else { continue };
            last = Some(path.clone());
            if may_be_husk(value) && self.goes_to(&layout, vnode, &path, to) {
                places.push(Place::new(vnode, path));
            }
        }
        let mut records = Vec::with_capacity(places.len());
        for (index, place) in places.iter().enumerate() {
            warm_ahead(&self.replica, index, &places).await;
            if let Some(carried) = self.replica.carried(place).await? {
                records.push((place.path.clone(), carried.record));
            }
        }
        Ok(Page { records, purge, next: page.next.and(last) })
    }

    async fn answer_fetch(self: &Arc<Self>, vnode: VnodeId, paths: Vec<KeyPath>) -> Reply {
        let mut records = Vec::new();
        let mut bytes = 0;
        let places: Vec<Place> = paths.into_iter().map(|path| Place::new(vnode, path)).collect();
        for (index, place) in places.iter().enumerate() {
            if bytes >= RECORD_BYTES {
                break;
            }
            warm_ahead(&self.replica, index, &places).await;
            let carried = self.replica.carried(place).await?;
            bytes += carried.as_ref().map_or(0, |carried| carried.record.len());
            records.push(carried);
        }
        Ok(Answer::Fetched { records })
    }
}

/// The range of a vnode's records after one key, up to and including another.
pub(super) fn records_between(
    vnode: VnodeId,
    after: Option<&KeyPath>,
    up_to: Option<&KeyPath>,
) -> KeyRange {
    let mut range = vnode_range(vnode);
    if let Some(last) = up_to {
        range.end = KeyRange::only(record_key(vnode, last)).end;
    }
    match after {
        Some(after) => range.resume_behind(&record_key(vnode, after)),
        None => range,
    }
}

/// Hashes a record as it is stored. A digest would not do: it may outlive its record, and a husk has none.
pub(super) fn hash_of(instruments: &Instruments, key: &[u8], stored: &[u8]) -> u64 {
    match instruments.has(PlantedBug::OnlyKeysCompared) {
        true => xxh3_64(key),
        false => xxh3_64_with_seed(stored, xxh3_64(key)),
    }
}

/// The limit of a page of records.
pub(super) fn page_of(max_bytes: u32) -> ScanLimit {
    ScanLimit { entries: 4_096, bytes: max_bytes.min(MAX_PAGE_BYTES) as usize }
}

/// Whether a deleted record is a husk. Also true if its index entry is damaged, because sending an extra record is
/// harmless.
fn may_be_husk(value: &[u8]) -> bool {
    Deleted::decode(value).map_or(true, |deleted| deleted.kind == DeletedKind::Husk)
}

impl Source {
    /// Sends the stored record of a key, whether or not the vnode is complete.
    pub(crate) async fn answer_take(
        self: &Arc<Self>,
        path: KeyPath,
        table: ReplicationFactor,
    ) -> Reply {
        let place = self.layout.place(path, table)?;
        match self.replica.carried(&place).await {
            Ok(carried) => Ok(Answer::Taken(carried)),
            // Damaged here too: there is nothing to send.
            Err(Refusal::Quarantined) => Ok(Answer::Taken(None)),
            Err(refusal) => Err(refusal),
        }
    }

    /// The keys in `entries` that this node's vnode lacks, or stores with a different digest.
    pub(super) async fn lacking(
        self: &Arc<Self>,
        vnode: VnodeId,
        entries: Vec<(KeyPath, u64)>,
    ) -> Result<Vec<KeyPath>, starling_storage::ReadError> {
        let places: Vec<Place> =
            entries.iter().map(|(path, _)| Place::new(vnode, path.clone())).collect();
        let held = self.replica.trees.stored_digests(&places).await?;
        let is_other =
            |((_, digest), held): &(&(KeyPath, u64), Option<u64>)| *held != Some(*digest);
        let lacking = entries.iter().zip(held).filter(is_other);
        Ok(lacking.map(|((path, _), _)| path.clone()).collect())
    }

    /// Reads a page of a vnode's records, and sends the wanted ones. `is_wanted` gets the stored key and value.
    async fn answer_page(
        self: &Arc<Self>,
        vnode: VnodeId,
        range: KeyRange,
        max_bytes: u32,
        to: Option<ReplicationFactor>,
        is_wanted: impl Fn(&Bytes, &Bytes) -> bool,
    ) -> Reply {
        self.layout.owned(vnode)?;
        let layout = self.layout.get().ok_or(Refusal::NotServing)?;
        let limit = page_of(max_bytes);
        let purge = self.replica.vnodes.purge_number(vnode);
        let page = match self.disk.store.scan(Space::Records, range, limit).await {
            Ok(page) => page,
            Err(error) => {
                tracing::error!(%vnode, %error, "scanning failed");
                self.replica.note_unreadable(vnode, &error).await;
                return Err(Refusal::StoreFailed);
            }
        };
        let mut records = Vec::with_capacity(page.entries.len());
        let mut last = None;
        for (key, stored) in page.entries {
            let (_, path) = parse_record_key(&key).map_err(|_| Refusal::StoreFailed)?;
            last = Some(path.clone());
            if to.is_some_and(|to| !self.goes_to(&layout, vnode, &path, to)) {
                continue;
            }
            match Summary::from_stored_bytes(&stored) {
                // Send husks too. If all other replicas have replaced a key's tombstones by a husk, only the husk tells
                // the receiver that the key was deleted.
                Ok(_) if is_wanted(&key, &stored) => records.push((path, stored)),
                Ok(_) => {}
                // The record is intact, but this release can't read it. Fail instead of skipping it, or the receiver
                // would take its copy of the vnode for complete.
                Err(error @ DecodeError::NewerFormat { .. }) => {
                    tracing::error!(key = ?path, %vnode, %error, "could not send a record");
                    return Err(Refusal::StoreFailed);
                }
                // Leave the damaged record out: the receiver gets the key from the other replicas.
                Err(_) => {
                    let place = Place::new(vnode, path);
                    if let Err(refusal) =
                        self.replica.change(&place, Look, &ChangeOptions::verifying()).await
                    {
                        tracing::error!(key = ?place.path, %refusal, "a damaged record can't be dropped");
                    }
                }
            }
        }
        let next = page.next.and(last);
        Ok(Answer::Page(Page { records, purge, next }))
    }
}
