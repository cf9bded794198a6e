//! Computes a reader's page and next position from a round.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{Coverage, DiskId, FeedEntry, HeldKey, Holders, KeyState, ListedChanges, Stamps};
use starling_types::Key;

/// One replica's report on a listed key.
#[derive(Clone, Debug, Default)]
pub struct KeyReplica {
    /// The replica's state after the lists were read. `None` if it did not report one.
    pub held: Option<HeldKey>,
    /// Whether the key's quorum read includes the replica's record.
    pub is_in_read: bool,
    /// Whether the read shows a value that the replica has marked as expired. If so, the reading node's clock is
    /// behind.
    pub has_later_mark: bool,
}

/// The outcome of the quorum read of a listed key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyRead {
    /// The round did not read the key.
    Skipped,
    /// No quorum was reached.
    Failed,
    /// The read shows this state.
    Shows(KeyState),
}

/// A key that appears in some node's change list.
#[derive(Clone, Debug)]
pub struct RoundKey {
    pub holders: Holders,
    /// One entry for each of `holders.places`.
    pub replicas: Vec<KeyReplica>,
    pub read: KeyRead,
    /// A read has failed because of a full disk or a damaged record, so a retry will fail too.
    pub is_obstructed: bool,
}

/// The kind of a reader's page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wanted {
    /// The keys' values, as they are shown now.
    Values,
    /// Only the names of the keys, for a site that fetches their records itself. Expiries don't change a record.
    Keys,
}

impl RoundKey {
    /// A key of which nothing is known yet.
    pub fn new(holders: Holders) -> Self {
        let replicas = vec![KeyReplica::default(); holders.places.len()];
        Self { holders, replicas, read: KeyRead::Skipped, is_obstructed: false }
    }

    /// The index of the replica that listed an entry. `None` if that vnode no longer holds the key.
    pub fn place_of(&self, disk: DiskId, entry: &FeedEntry) -> Option<usize> {
        self.holders.places.iter().position(|place| *place == (disk, entry.vnode))
    }

    /// The digest of the record that was read.
    pub const fn digest(&self) -> Option<u64> {
        match self.read {
            KeyRead::Shows(state) if !self.is_obstructed => Some(state.digest),
            _ => None,
        }
    }

    /// Whether the reader has already been sent `state`. True if a majority of the replicas had both stored the record
    /// and recorded its expiries before the reader's `position`.
    pub fn is_known(&self, state: KeyState, position: &Stamps) -> bool {
        let present = self.holders.places.iter().zip(&self.replicas).take(self.holders.present);
        let had_it = present.filter(|((disk, _), replica)| {
            let held = replica.held.as_ref().filter(|held| {
                held.state.digest == state.digest && held.state.expired_ms >= state.expired_ms
            });
            held.and_then(|held| held.since).is_some_and(|since| since <= position.of(*disk))
        });
        had_it.count() >= self.holders.majority
    }
}

/// The nodes' change lists, and the quorum reads of the keys in them. Several readers may share a round.
#[derive(Clone, Debug)]
pub struct FeedRound {
    partitions: Arc<[Holders]>,
    lists: BTreeMap<DiskId, ListedChanges>,
    /// Whether the nodes that have answered are a majority in each partition.
    has_majority: bool,
    /// The keys from the change lists that match the prefix of at least one reader.
    pub keys: BTreeMap<Key, RoundKey>,
}

/// One reader's page.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RoundPage {
    /// The keys to return to the reader.
    pub keys: Vec<Key>,
    /// The next position.
    pub stamps: Stamps,
    /// The round has more for this reader than fits into the page.
    pub is_full: bool,
    /// Another round or page would make progress without waiting.
    pub has_more: bool,
    /// The reader can't advance in some node's change list now, but a retry may succeed soon.
    pub is_stuck: bool,
    /// The nodes that have responded are a majority, but can't tell whether the position is still valid.
    pub is_undecided: bool,
    /// A key that holds the position back, because its read has failed.
    pub unread: Option<Key>,
    /// The reader has all changes that were acknowledged before the round.
    pub caught_up: bool,
}

/// The effect of a list entry on a reader's position.
enum EntryFate {
    /// The reader does not need this change, so the position advances past the entry.
    Passed,
    /// The reader needs this change. The position advances past the entry if the key fits into the page.
    Told,
    /// The position stops before the entry until the key is read.
    Postponed,
    /// The position stops before the entry, because the key's read failed or may lack this change.
    Stuck,
}

impl FeedRound {
    /// A round with these lists, whose keys are yet to be added.
    pub fn new(partitions: Arc<[Holders]>, lists: BTreeMap<DiskId, ListedChanges>) -> Self {
        let has_majority =
            Coverage { partitions: &partitions, lists: &lists }.has_majority(|_| true);
        Self { partitions, lists, has_majority, keys: BTreeMap::new() }
    }

    /// The lists of the nodes that have answered.
    pub fn coverage(&self) -> Coverage<'_> {
        Coverage { partitions: &self.partitions, lists: &self.lists }
    }

    /// The entries after `position`, taken from the nodes' change lists in round-robin order. So the replicas' entries
    /// for one write come close together, and a long list does not delay the others.
    pub fn entries(
        &self,
        position: &Stamps,
    ) -> impl Iterator<Item = (DiskId, &FeedEntry)> + use<'_> {
        let mut rests: Vec<(DiskId, &[FeedEntry])> = Vec::with_capacity(self.lists.len());
        for (disk, ListedChanges { entries, .. }) in &self.lists {
            let read = entries.partition_point(|entry| entry.stamp <= position.of(*disk));
            rests.push((*disk, &entries[read..]));
        }
        let longest = rests.iter().map(|(_, rest)| rest.len()).max().unwrap_or(0);
        (0..longest * rests.len()).filter_map(move |at| {
            let (disk, rest) = rests[at % rests.len()];
            Some((disk, rest.get(at / rests.len())?))
        })
    }

    /// Computes the page for a reader whose request arrived before the round began. `None` if changes after `position`
    /// may be missing, so that the reader must start over.
    pub fn page(
        &self,
        position: &Stamps,
        prefix: &[u8],
        wanted: Wanted,
        limit: usize,
    ) -> Option<RoundPage> {
        let mut stopped = self.coverage().left_out(position)?;
        let mut page = RoundPage { stamps: position.clone(), ..RoundPage::default() };
        page.is_stuck = !stopped.is_empty();
        page.is_undecided = page.is_stuck
            && self.has_majority
            && !self.coverage().has_majority(|disk| !stopped.contains(&disk));
        let mut delivered = BTreeSet::new();
        for (disk, entry) in self.entries(position) {
            if stopped.contains(&disk) {
                continue;
            }
            match self.fate_of(disk, entry, position, prefix, wanted) {
                EntryFate::Passed => continue,
                EntryFate::Told if delivered.contains(&entry.key) => continue,
                EntryFate::Told if delivered.len() < limit => {
                    delivered.insert(&entry.key);
                    page.keys.push(entry.key.clone());
                    continue;
                }
                EntryFate::Told => (page.is_full, page.has_more) = (true, true),
                EntryFate::Postponed => page.has_more = true,
                EntryFate::Stuck => {
                    page.is_stuck = true;
                    if self.keys[&entry.key].read == KeyRead::Failed {
                        page.unread = Some(entry.key.clone());
                    }
                }
            }
            stopped.insert(disk);
            page.stamps.0.insert(disk, entry.stamp.previous());
        }
        for (disk, list) in &self.lists {
            if !stopped.contains(disk) {
                page.stamps.0.insert(*disk, list.until.max(position.of(*disk)));
                page.has_more |= list.is_cut;
            }
            if list.is_held_up {
                stopped.insert(*disk);
            }
        }
        if wanted == Wanted::Values {
            self.go_back_before_marks(&mut page);
        }
        let is_read_out = || match stopped.is_empty() {
            true => self.has_majority,
            false => self.coverage().has_majority(|disk| !stopped.contains(&disk)),
        };
        page.caught_up = !page.has_more && is_read_out();
        Some(page)
    }

    /// If this node's clock is behind, the page may show a value that a replica has already listed as expired. Moves
    /// the position back before that list entry, so that the reader still learns of the expiry later.
    fn go_back_before_marks(&self, page: &mut RoundPage) {
        for key in page.keys.iter().map(|key| &self.keys[key]) {
            for ((disk, _), replica) in key.holders.places.iter().zip(&key.replicas) {
                let marked = replica.held.as_ref().filter(|_| replica.has_later_mark);
                if let Some(since) = marked.and_then(|held| held.since)
                    && since <= page.stamps.of(*disk)
                {
                    page.stamps.0.insert(*disk, since.previous());
                    // This round did not list that entry, so the next page needs a new round.
                    page.is_full = false;
                    page.is_stuck = true;
                }
            }
        }
    }

    fn fate_of(
        &self,
        disk: DiskId,
        entry: &FeedEntry,
        position: &Stamps,
        prefix: &[u8],
        wanted: Wanted,
    ) -> EntryFate {
        let key = self.keys.get(&entry.key).filter(|_| entry.key.as_bytes().starts_with(prefix));
        // Skip keys outside the prefix, and entries from a vnode that no longer holds the key. Such a vnode hands its
        // records over, so the change appears in the new replicas' lists.
        let Some((key, place)) = key.and_then(|key| Some((key, key.place_of(disk, entry)?))) else {
            return EntryFate::Passed;
        };
        let KeyReplica { held: Some(held), is_in_read, has_later_mark } = &key.replicas[place]
        else {
            return EntryFate::Stuck;
        };
        match key.read {
            _ if key.is_known(held.state, position) => EntryFate::Passed,
            _ if key.is_obstructed && wanted == Wanted::Keys => EntryFate::Told,
            KeyRead::Skipped => EntryFate::Postponed,
            KeyRead::Failed => EntryFate::Stuck,
            KeyRead::Shows(_) if !is_in_read => EntryFate::Stuck,
            KeyRead::Shows(_) if *has_later_mark && wanted == Wanted::Values => EntryFate::Stuck,
            KeyRead::Shows(state) if key.is_known(state, position) => EntryFate::Passed,
            KeyRead::Shows(_) => EntryFate::Told,
        }
    }
}
