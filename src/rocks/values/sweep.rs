//! Sweeps one value file: finds its live records, moves them out, and removes the file.

use std::sync::Arc;

use bytes::Bytes;

use super::append::Lane;
use super::folder::is_bad_sector;
use super::pointer::{Pointer, Row};
use super::upkeep::{RETRY_AFTER, Upkeep, failed};
use super::{FileId, Pin, PinWatch, step_done};
use crate::read;
use crate::statistics::memtable_bytes;
use starling_storage::{Batch, EngineError, Space, Syncing};

/// The bytes that a sweep moves with one commit, unless one record has more.
const MOVED_TOGETHER: u64 = 4 << 20;

/// The rows of a file.
pub(super) struct Contents {
    rows: Vec<Row>,
    /// The keys that still point into the file.
    live: Vec<(Bytes, Pointer)>,
    /// Whether the rows cover the whole file.
    is_covered: bool,
}

/// The live records that a sweep could not read.
#[derive(Default)]
struct Unread {
    damaged: Vec<Bytes>,
    has_bad_sector: bool,
}

/// A file that no pointer names any longer.
pub(super) struct SweptFile {
    file: FileId,
    /// The reads that began before its last pointer was replaced.
    readers: PinWatch,
    /// The disk had no room to delete its rows.
    has_rows: bool,
}

impl Upkeep {
    /// Looks up all keys of a file, and corrects its dead bytes.
    pub(super) fn count(&self, file: FileId) -> Result<Contents, EngineError> {
        let database = self.database();
        let files = self.files();
        let size = files.folder.size_of(file).map_err(failed)?;
        let bytes = files.table.lock().begin_count(file, size);
        let found =
            read::scan_each(database, Space::Values, &[Row::range(file)], 1, read::checked());
        let mut rows = Vec::new();
        let mut live = Vec::new();
        for (row, key) in found.map_err(failed)?.into_iter().flatten() {
            let row = Row::of_key(&row).ok_or_else(|| failed("a row has an invalid key"))?;
            let pointer = read::pointer(database, &key).map_err(failed)?;
            live.extend(pointer.filter(|it| it.row == row).map(|it| (key, it)));
            rows.push(row);
        }
        let live_bytes = live.iter().map(|(_, pointer)| pointer.row.bytes).sum();
        files.table.lock().add_dead(file, bytes.saturating_sub(live_bytes));
        let end =
            rows.iter().try_fold(0, |end, row| (row.offset == end).then_some(end + row.bytes));
        let is_covered = end.is_some_and(|end| end >= bytes);
        Ok(Contents { rows, live, is_covered })
    }

    pub(super) fn sweep(&mut self, file: FileId) -> Result<(), EngineError> {
        if self.files().folder.is_shared(file) && self.table().is_only_copied_for_space(file) {
            self.rest(file, RETRY_AFTER);
            return Ok(());
        }
        let Contents { rows, live, is_covered } = self.count(file)?;
        let has_all_rows = self.has_all_rows(file, is_covered);
        if !self.table().is_worth_a_sweep(file) {
            return Ok(());
        }
        let mut rest = &live[..];
        let mut unread = Unread::default();
        while !rest.is_empty() {
            let mut bytes = 0;
            let is_full = |(_, pointer): &(Bytes, Pointer)| {
                bytes += pointer.row.bytes;
                bytes >= MOVED_TOGETHER
            };
            let count = rest.iter().position(is_full).map_or(rest.len(), |last| last + 1);
            self.moved_from.insert(file);
            self.move_records(&rest[..count], &mut unread)?;
            rest = &rest[count..];
        }
        self.table().note_sweep_reads(file, unread.has_bad_sector);
        if unread.has_bad_sector || !unread.damaged.is_empty() {
            // The file stays until the node has replaced these records, or until they can be read again.
            self.files().lost.add(unread.damaged);
            self.rest(file, if unread.has_bad_sector { RETRY_AFTER } else { RETRY_AFTER / 6 });
            return Ok(());
        }
        if !has_all_rows {
            self.table().doubt(file);
            self.rest(file, RETRY_AFTER / 6);
            return Ok(());
        }
        let mut batch = Batch::with_capacity(rows.len());
        rows.iter().for_each(|row| batch.delete(Space::Values, row.key()));
        // Without the fsync, a power cut could undo the commit that has replaced a pointer into this file.
        self.commit(Syncing::Always, || Ok(batch))?;
        self.retire(file, false);
        Ok(())
    }

    /// Removes a file without a commit, if it has no live record even after a power cut. On a disk without any room,
    /// nothing else would ever free space.
    pub(super) fn sweep_without_room(&mut self, file: FileId) -> Result<(), EngineError> {
        let Contents { live, is_covered, .. } = self.count(file)?;
        let is_dead = live.is_empty() && self.has_all_rows(file, is_covered);
        let is_durable = || {
            let turn = self.committer.turn();
            self.table().changed_at(file) <= turn.synced_sequence()
        };
        match is_dead && is_durable() {
            true => self.retire(file, true),
            false => self.rest(file, RETRY_AFTER),
        }
        Ok(())
    }

    /// Whether each pointer into a file is known to have its row.
    ///
    /// Bytes without a row are usually from a write that a crash has cut off. But a damaged log or data file can also
    /// lose rows and keep their pointers.
    fn has_all_rows(&mut self, file: FileId, is_covered: bool) -> bool {
        is_covered || self.table().is_new(file) || self.rows.require_all()
    }

    /// Copies records into another file, and replaces their pointers.
    fn move_records(
        &self,
        records: &[(Bytes, Pointer)],
        unread: &mut Unread,
    ) -> Result<(), EngineError> {
        let files = self.files();
        let mut moved = Vec::new();
        let mut packed = Vec::new();
        for record @ (key, pointer) in records {
            let read = pointer.read(&files.folder);
            let is_bad_sector = read.as_ref().is_err_and(is_bad_sector);
            unread.has_bad_sector |= is_bad_sector;
            match files.unless_damaged(pointer, read) {
                Ok(Some(read)) => {
                    moved.push(record);
                    packed.push(read);
                }
                Ok(None) => unread.damaged.push(key.clone()),
                Err(_) if is_bad_sector => {}
                Err(error) => return Err(failed(error)),
            }
        }
        if moved.is_empty() {
            return Ok(());
        }
        let (pointers, _pin) = files.append(Lane::Sweeps, &packed).map_err(failed)?;
        let mut overtaken = Vec::new();
        let committed = self.commit(Syncing::Later, || {
            let mut batch = Batch::new();
            for ((key, old), new) in moved.iter().zip(&pointers) {
                if read::pointer(self.database(), key).map_err(failed)?.as_ref() == Some(old) {
                    new.add_to(&mut batch, key);
                } else {
                    new.row.add_to(&mut batch, key.clone());
                    overtaken.push(new);
                }
            }
            Ok(batch)
        });
        let unused = if committed.is_ok() { overtaken } else { pointers.iter().collect() };
        unused.iter().for_each(|it| self.table().add_dead(it.row.file, it.row.bytes));
        committed
    }

    fn retire(&mut self, file: FileId, has_rows: bool) {
        self.table().note_swept(file);
        let readers = Pin(self.files().readers.swap(Arc::default())).watch();
        self.swept.push_back(SweptFile { file, readers, has_rows });
    }

    /// Writes the pointers of moved records into a data file. While they are only in the log, damage to the log would
    /// lose records of any age, once their old file is gone.
    pub(super) fn flush_moves(&mut self, free_bytes: u64) -> Result<(), EngineError> {
        let database = self.database();
        // On a full disk, the old files have to go first.
        if !self.moved_from.is_empty() && free_bytes > 2 * memtable_bytes(database) {
            database.db().flush_cf(database.family(Space::Records)).map_err(failed)?;
            step_done();
        }
        self.moved_from.clear();
        Ok(())
    }

    /// Removes the swept files that no read can need any longer.
    pub(super) fn remove_unread(&mut self) -> Result<(), EngineError> {
        // An older read may need the files that were swept later too, so none overtakes the first.
        while let Some(&SweptFile { file, has_rows, .. }) = self
            .swept
            .front()
            .filter(|it| !it.readers.is_held() && !self.moved_from.contains(&it.file))
        {
            self.swept.pop_front();
            self.table().remove(file, has_rows);
            // The inventory sets a file aside that was given up.
            if !self.database().set_aside().has_missed(&file.to_string()) {
                // If this fails, the file is found again at the next start.
                self.files().folder.remove(file).map_err(failed)?;
            }
            step_done();
        }
        Ok(())
    }
}
