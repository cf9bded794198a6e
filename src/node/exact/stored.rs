//! A copy of a group's state and log on the disk: reading it, and applying entries to it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::disk::prefetch::next_to_warm;
use starling_peer::messages::ExactPage;
use starling_protocol::causality::Value;
use starling_protocol::exact::{
    Dated, EraHead, KeyHead, KeyState, LogCommand, LogEntry, LogHead, LogPayload, LogPosition,
    LogWrite, MOST_READ_BYTES, MOST_READ_MEMORY, MemberId, MemberLog, RowName, StateHead,
    StateMachine, StateRow,
};
use starling_storage::schema::CopyKeys;
use starling_storage::{
    Batch, Cached, CommitError, KeyRange, ReadError, ScanLimit, Snapshot, Space, Store, frame,
};
use starling_types::{GroupId, Key, Order};

/// The format of the values of exact buckets.
const FORMAT: u8 = 1;

/// The format of a `StateHead` once the bucket's first era (range of revisions) has begun: the head, followed by its
/// [`EraHead`].
const ERA_FORMAT: u8 = 2;

/// How many rows are read from the disk at once.
const ROWS_AT_ONCE: usize = 16;

/// The limit of one scan.
pub(super) const PAGE: ScanLimit = ScanLimit { entries: 4_096, bytes: 1 << 20 };

/// A page for a client ends once its keys and values take this much memory.
pub(super) const PAGE_BYTES: usize = 2 << 20;

/// Why the data of an exact bucket could not be read or written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ExactStoreError {
    /// Trying again does not help.
    #[error("the stored data of an exact bucket is damaged")]
    Damaged,
    /// The store failed. Trying again may help.
    #[error("{0}")]
    Failed(String),
}

impl From<ReadError> for ExactStoreError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Corrupt { .. } => Self::Damaged,
            other => Self::Failed(other.to_string()),
        }
    }
}

impl From<CommitError> for ExactStoreError {
    fn from(error: CommitError) -> Self {
        Self::Failed(error.to_string())
    }
}

pub(super) fn encode(value: &impl Serialize) -> Bytes {
    frame::encode(FORMAT, value)
}

pub(super) fn decode<T: DeserializeOwned>(stored: &[u8]) -> Result<T, ExactStoreError> {
    frame::decode(stored, FORMAT).map_err(|_| ExactStoreError::Damaged)
}

fn encode_head(head: &StateHead) -> Bytes {
    match &head.era {
        Some(era) => frame::encode(ERA_FORMAT, &(head, era)),
        None => encode(head),
    }
}

fn decode_head(stored: &[u8]) -> Result<StateHead, ExactStoreError> {
    if stored.first() != Some(&ERA_FORMAT) {
        return decode(stored);
    }
    let (head, era): (StateHead, EraHead) =
        frame::decode(stored, ERA_FORMAT).map_err(|_| ExactStoreError::Damaged)?;
    Ok(StateHead { era: Some(era), ..head })
}

#[derive(Clone, Copy)]
pub(super) struct StateCopy<'a> {
    pub store: &'a dyn Store,
    pub keys: CopyKeys,
}

impl StateCopy<'_> {
    pub(super) async fn get<T: DeserializeOwned>(
        self,
        space: Space,
        key: Bytes,
    ) -> Result<Option<T>, ExactStoreError> {
        self.store.get(space, key).await?.map(|stored| decode(&stored)).transpose()
    }

    /// The head of the state; `None` if there is no state.
    pub(super) async fn head(self) -> Result<Option<StateHead>, ExactStoreError> {
        let stored = self.store.get(Space::Exact, self.keys.head()).await?;
        stored.map(|stored| decode_head(&stored)).transpose()
    }

    /// Whether any row of the state is there.
    pub(super) async fn has_rows(self) -> Result<bool, ExactStoreError> {
        let first = self.store.scan(Space::Exact, self.keys.all(), ScanLimit::ONE).await?;
        Ok(!first.entries.is_empty())
    }

    /// The first page of the entries with these indexes.
    pub(super) async fn entries(
        self,
        indexes: Range<u64>,
    ) -> Result<Vec<LogEntry>, ExactStoreError> {
        let page = self.store.scan(Space::Log, self.keys.entries(indexes), PAGE).await?;
        page.entries.iter().map(|(_, stored)| decode(stored)).collect()
    }

    /// The log of a member, with its state.
    pub(super) async fn log(self) -> Result<MemberLog, ExactStoreError> {
        let head: Option<LogHead> = self.get(Space::Log, self.keys.head()).await?;
        let mut log =
            MemberLog::new(head.unwrap_or_default(), self.head().await?.unwrap_or_default());
        loop {
            let entries = self.entries(log.last().index + 1..u64::MAX).await?;
            if entries.is_empty() && log.is_whole() {
                return Ok(log);
            }
            if entries.is_empty() || !entries.into_iter().all(|entry| log.restore(entry)) {
                return Err(ExactStoreError::Damaged);
            }
        }
    }

    /// The head of the state and the last entry of the log, as far as they can be read.
    pub(super) async fn outline(self) -> Result<(StateHead, LogPosition), ExactStoreError> {
        let head = or_default_if_damaged(self.head().await)?.unwrap_or_default();
        let all = vec![self.keys.entries(0..u64::MAX)];
        let last = self.store.walk(Space::Log, all, Order::Descending, ScanLimit::ONE).await?;
        let last = last.entries.first().and_then(|(_, stored)| decode::<LogEntry>(stored).ok());
        let last = last.map_or(head.applied, |entry| entry.at.max(head.applied));
        Ok((head, last))
    }

    /// Reads a key with its value. For a deleted key, returns the deletion if it is still stored.
    pub(super) async fn key(self, key: &Key) -> Result<KeyState, ExactStoreError> {
        let row = |name: RowName| self.get(Space::Exact, self.keys.row(&name));
        if let Some(StateRow::Value(head, value)) = row(RowName::Value(key.clone())).await? {
            return Ok(KeyState { head, value: Some(value) });
        }
        Ok(match row(RowName::Key(key.clone())).await? {
            // If the key is live now, it was written between the two reads. Report it as absent, as it was at the first
            // read.
            Some(StateRow::Key(head)) if !head.is_live() => KeyState { head, value: None },
            _ => KeyState::default(),
        })
    }

    /// Reads these keys from one snapshot; `None` if the values are too large together.
    pub(super) async fn each(
        self,
        keys: &[Key],
    ) -> Result<Option<Vec<(Key, KeyState)>>, ExactStoreError> {
        let snapshot = self.store.snapshot_without_records()?;
        let mut found = Vec::with_capacity(keys.len());
        let mut bytes = 0;
        let mut memory = 0;
        for (index, key) in keys.iter().enumerate() {
            self.warm_ahead(index, keys).await;
            let state = self.key_in(&*snapshot, key).await?;
            bytes += state.head.bytes.unwrap_or_default();
            memory += state.memory_bytes();
            if bytes > MOST_READ_BYTES || memory > MOST_READ_MEMORY {
                return Ok(None);
            }
            found.push((key.clone(), state));
        }
        Ok(Some(found))
    }

    async fn key_in(self, snapshot: &dyn Snapshot, key: &Key) -> Result<KeyState, ExactStoreError> {
        Ok(match self.row_in(snapshot, RowName::Value(key.clone())).await? {
            Some(StateRow::Value(head, value)) => KeyState { head, value: Some(value) },
            _ => match self.row_in(snapshot, RowName::Key(key.clone())).await? {
                Some(StateRow::Key(head)) => KeyState { head, value: None },
                _ => KeyState::default(),
            },
        })
    }

    pub(super) async fn row_in(
        self,
        snapshot: &dyn Snapshot,
        name: RowName,
    ) -> Result<Option<StateRow>, ExactStoreError> {
        let stored = snapshot.get(Space::Exact, self.keys.row(&name)).await?;
        stored.map(|stored| decode(&stored)).transpose()
    }

    /// Prefetches the values or deletions of the next keys, in a loop that reads them one by one and is now at `index`.
    pub(super) async fn warm_ahead(self, index: usize, keys: &[Key]) {
        let Some(next) = next_to_warm(index, keys) else { return };
        let value_row = |key: &Key| self.keys.row(&RowName::Value(key.clone()));
        self.store.warm(Space::Exact, next.iter().map(value_row).collect()).await;
        let has_no_value = |key: &&Key| {
            matches!(self.store.get_cached(Space::Exact, &value_row(key)), Ok(Cached::Hit(None)))
        };
        let key_row = |key: &Key| self.keys.row(&RowName::Key(key.clone()));
        let deletions = next.iter().filter(has_no_value).map(key_row).collect();
        self.store.warm(Space::Exact, deletions).await;
    }

    /// The first values of a range, from one snapshot, and whether there are more.
    pub(super) async fn values(
        self,
        range: &KeyRange,
        order: Order,
        limit: ScanLimit,
    ) -> Result<(Vec<(Key, KeyState)>, bool), ExactStoreError> {
        let page =
            self.store.walk(Space::Exact, vec![self.keys.values(range)], order, limit).await?;
        let value =
            |(key, stored): &(Bytes, Bytes)| match (CopyKeys::key_of_value(key), decode(stored)?) {
                (Some(key), StateRow::Value(head, value)) => {
                    Ok((key, KeyState { head, value: Some(value) }))
                }
                _ => Err(ExactStoreError::Damaged),
            };
        Ok((page.entries.iter().map(value).collect::<Result<_, _>>()?, page.next.is_some()))
    }

    /// The first keys with `prefix` that have changed after a revision, from one snapshot. So a page that reaches the
    /// end of the list shows no part of a later atomic batch.
    pub(super) async fn changed(
        self,
        after: u64,
        prefix: &[u8],
        limit: usize,
    ) -> Result<ExactPage, ExactStoreError> {
        let snapshot = self.store.snapshot_without_records()?;
        let head =
            snapshot.scan(Space::Exact, KeyRange::only(self.keys.head()), ScanLimit::ONE).await?;
        let head = head.entries.first().map(|(_, stored)| decode_head(stored)).transpose()?;
        let StateHead { revision, complete_after, .. } = head.unwrap_or_default();
        let list = snapshot.scan(Space::Exact, self.keys.changes_after(after), PAGE).await?;
        let changes: Vec<(u64, Key)> =
            list.entries.iter().map(parse_change).collect::<Result<_, _>>()?;
        let wanted = changes.iter().filter(|(_, key)| key.as_bytes().starts_with(prefix));
        let wanted: Vec<Key> = wanted.take(limit).map(|(_, key)| key.clone()).collect();
        let mut keys = Vec::new();
        let mut bytes = 0;
        let mut read_to = after;
        let mut has_more = list.next.is_some();
        for (changed_at, key) in changes {
            if keys.len() >= limit || bytes >= PAGE_BYTES {
                has_more = true;
                break;
            }
            if key.as_bytes().starts_with(prefix) {
                self.warm_ahead(keys.len(), &wanted).await;
                // Each read of a snapshot needs another thread, and most keys have not changed since.
                let mut state = self.key(&key).await?;
                if state.head.revision != changed_at {
                    state = self.key_in(&*snapshot, &key).await?;
                }
                bytes += key.memory_bytes() + state.memory_bytes();
                keys.push((key, state));
            }
            read_to = changed_at;
        }
        let read_to = if has_more { read_to } else { read_to.max(revision) };
        Ok(ExactPage { keys, has_more, read_to, revision, complete_after, index_end: None })
    }

    /// The oldest rows that await timed cleanup, up to `each` of every kind: expiries, deletions and receipts.
    pub(super) async fn dated(self, each: usize) -> Result<Vec<Dated>, ExactStoreError> {
        let mut all = Vec::new();
        for range in self.keys.dated() {
            let page = self.store.scan(Space::Exact, range, ScanLimit { entries: each, ..PAGE });
            for (_, stored) in page.await?.entries {
                let StateRow::Dated(dated) = decode(&stored)? else {
                    return Err(ExactStoreError::Damaged);
                };
                all.push(dated);
            }
        }
        Ok(all)
    }

    /// Loads rows into a state machine, and returns their size. With `forgives`, a damaged row counts as absent.
    ///
    /// Stops early after loading many bytes of values or index positions, because the state machine may not need the remaining
    /// rows.
    pub(super) async fn load(
        self,
        machine: &mut StateMachine,
        names: &BTreeSet<RowName>,
        forgives: bool,
        note_progress: impl Fn(),
    ) -> Result<u64, ExactStoreError> {
        let reads: Vec<_> = names.iter().map(|it| self.keys.row(it)).collect();
        let reads = stream::iter(reads).map(|key| self.store.get(Space::Exact, key));
        let mut reads = reads.buffered(ROWS_AT_ONCE);
        let mut bytes = 0;
        for name in names {
            let stored = reads.next().await.expect("each name has a read")?;
            note_progress();
            bytes += stored.as_ref().map_or(0, Bytes::len) as u64;
            let row = stored.map(|stored| decode(&stored)).transpose();
            machine.load(name.clone(), if forgives { or_default_if_damaged(row)? } else { row? });
            if matches!(name, RowName::Value(_) | RowName::IndexPositions(..))
                && bytes >= PAGE_BYTES as u64
            {
                break;
            }
        }
        Ok(bytes)
    }

    /// Applies the next page of the log, committed or not. False at the end of the log, or at a gap in a damaged one.
    pub(super) async fn replay(self, machine: &mut StateMachine) -> Result<bool, ExactStoreError> {
        let before = machine.head.applied;
        for entry in or_default_if_damaged(self.entries(before.index + 1..u64::MAX).await)? {
            if entry.at.index != machine.head.applied.index + 1 {
                break;
            }
            if let Some(command) = or_default_if_damaged(command_of(&entry))? {
                while let lacking = machine.lacks(&command)
                    && !lacking.is_empty()
                {
                    self.load(machine, &lacking, true, || ()).await?;
                }
                machine.apply(command);
            }
            machine.head.applied = entry.at;
        }
        Ok(machine.head.applied != before)
    }
}

/// The revision and the key of an entry in the list of changes.
fn parse_change((row, stored): &(Bytes, Bytes)) -> Result<(u64, Key), ExactStoreError> {
    match (CopyKeys::revision_of_change(row), decode(stored)?) {
        (Some(revision), StateRow::Change(key)) => Ok((revision, key)),
        _ => Err(ExactStoreError::Damaged),
    }
}

/// The command in an entry, if it has one.
pub(super) fn command_of(entry: &LogEntry) -> Result<Option<LogCommand>, ExactStoreError> {
    match &entry.payload {
        LogPayload::Command(command) if !command.is_empty() => {
            postcard::from_bytes(command).map(Some).map_err(|_| ExactStoreError::Damaged)
        }
        _ => Ok(None),
    }
}

fn or_default_if_damaged<T: Default>(
    read: Result<T, ExactStoreError>,
) -> Result<T, ExactStoreError> {
    read.or_else(
        |error| if error == ExactStoreError::Damaged { Ok(T::default()) } else { Err(error) },
    )
}

/// The batch that stores a head with the rows that have changed.
pub(super) fn state_batch(
    keys: CopyKeys,
    head: &StateHead,
    rows: &[(RowName, Option<StateRow>)],
) -> Batch {
    let mut batch = Batch::new();
    for (name, row) in rows {
        match row {
            Some(row) => batch.put(Space::Exact, keys.row(name), encode(row)),
            None if matches!(name, RowName::WholeIndex(_)) => {
                batch.delete_prefix(Space::Exact, keys.row(name))
            }
            None => batch.delete(Space::Exact, keys.row(name)),
        }
    }
    batch.put(Space::Exact, keys.head(), encode_head(head));
    batch
}

/// Builds the batch for a write of the log. Deletes entries one by one, because many range deletions would slow down
/// all reads.
pub(super) fn log_batch(keys: CopyKeys, write: LogWrite) -> Batch {
    let mut batch = Batch::new();
    write
        .removed
        .into_iter()
        .flatten()
        .for_each(|index| batch.delete(Space::Log, keys.entry(index)));
    for entry in &write.entries {
        batch.put(Space::Log, keys.entry(entry.at.index), encode(entry));
    }
    batch.put(Space::Log, keys.head(), encode(&write.head));
    batch
}

/// An exact bucket in an offline store, such as a backup. Its whole log is applied in memory, and nothing is written to
/// the store.
pub struct StoredBucket<'a> {
    copy: StateCopy<'a>,
    /// Orders copies of one bucket: the copy with the greater rank has every write that the other had committed.
    pub rank: (u64, LogPosition),
    /// The revision of its last write.
    pub revision: u64,
    /// The values changed by log entries that the stored state has not applied.
    replayed: BTreeMap<Key, Option<(KeyHead, Value)>>,
}

impl<'a> StoredBucket<'a> {
    /// The bucket with this group; `None` if the store has no complete copy of it.
    ///
    /// # Errors
    /// [`ExactStoreError`].
    pub async fn open(
        store: &'a dyn Store,
        group: GroupId,
    ) -> Result<Option<Self>, ExactStoreError> {
        // Find the copy that has both a log and a state. A partial download has no log, and a new member has no state.
        let mut cursor = store.cursor(Space::Log, CopyKeys::of_group(group));
        while let Some((key, _)) = cursor.next_entry().await? {
            let copy =
                StateCopy { store, keys: CopyKeys::of(&key).ok_or(ExactStoreError::Damaged)? };
            if let Some(head) = copy.head().await? {
                return Self::replay(copy, head).await.map(Some);
            }
            cursor.skip_to(CopyKeys { copy: copy.keys.copy + 1, group }.key(&[]));
        }
        Ok(None)
    }

    async fn replay(copy: StateCopy<'a>, head: StateHead) -> Result<Self, ExactStoreError> {
        let mut machine = StateMachine::new(copy.keys.group, head);
        while copy.replay(&mut machine).await? {}
        let (head, rows) = machine.into_changes();
        let replayed = rows.into_iter().filter_map(|row| match row {
            (RowName::Value(key), Some(StateRow::Value(head, value))) => {
                Some((key, Some((head, value))))
            }
            (RowName::Value(key), _) => Some((key, None)),
            _ => None,
        });
        let rank = (head.generation(), head.applied);
        let revision = head.revision;
        Ok(Self { copy, rank, revision, replayed: replayed.collect() })
    }

    /// The sets of voters in the state and in the rest of the log. Any of them may have committed the last writes.
    ///
    /// # Errors
    /// [`ExactStoreError`].
    pub async fn voters(&self) -> Result<BTreeSet<BTreeSet<MemberId>>, ExactStoreError> {
        let head = self.copy.head().await?.ok_or(ExactStoreError::Damaged)?;
        let mut all = vec![head.members];
        let mut next = head.applied.index + 1;
        loop {
            let entries = self.copy.entries(next..u64::MAX).await?;
            let Some(last) = entries.last() else { break };
            next = last.at.index + 1;
            all.extend(entries.into_iter().filter_map(|entry| match entry.payload {
                LogPayload::Members(members) => Some(members),
                LogPayload::Command(_) => None,
            }));
        }
        let sets = all.into_iter().flat_map(|members| [members.voters, members.outgoing]);
        Ok(sets.filter(|set| !set.is_empty()).collect())
    }

    /// The next values after a key, in key order, including expired values. Empty at the end.
    ///
    /// # Errors
    /// [`ExactStoreError`].
    pub async fn values(
        &self,
        after: Option<&Key>,
    ) -> Result<Vec<(Key, KeyHead, Value)>, ExactStoreError> {
        let mut range =
            after.map_or(KeyRange::all(), |key| KeyRange::all().resume_behind(key.as_bytes()));
        loop {
            let (stored, has_more) = self.copy.values(&range, Order::Ascending, PAGE).await?;
            let last = stored.last().map(|(key, _)| key.clone()).filter(|_| has_more);
            let stored =
                stored.into_iter().map(|(key, it)| (key, it.value.map(|value| (it.head, value))));
            let mut page: BTreeMap<Key, Option<(KeyHead, Value)>> = stored.collect();
            let is_in = |key: &Key| {
                range.contains(key.as_bytes()) && last.as_ref().is_none_or(|it| key <= it)
            };
            page.extend(
                self.replayed
                    .iter()
                    .filter(|(key, _)| is_in(key))
                    .map(|(key, it)| (key.clone(), it.clone())),
            );
            let live =
                page.into_iter().filter_map(|(key, it)| it.map(|(head, value)| (key, head, value)));
            let live: Vec<(Key, KeyHead, Value)> = live.collect();
            match last {
                Some(last) if live.is_empty() => range = range.resume_behind(last.as_bytes()),
                _ => return Ok(live),
            }
        }
    }
}
