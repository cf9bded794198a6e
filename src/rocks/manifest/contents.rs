//! Reads from a manifest which files its store has. RocksDB has no call that names the logs which it expects.

use std::collections::{BTreeMap, BTreeSet};

use super::{COLUMN_FAMILY, DELETED_FILE};
use crate::log_format::sound_part;

// The tags of a record's fields.
const COMPARATOR: u32 = 1;
const LOG: u32 = 2;
const NEXT_FILE: u32 = 3;
const LAST_SEQUENCE: u32 = 4;
const PREVIOUS_LOG: u32 = 9;
const OLDEST_LOG: u32 = 10;
const NEW_FILE: u32 = 103;
const NEW_FAMILY: u32 = 201;
const HIGHEST_FAMILY: u32 = 203;
const ATOMIC_GROUP: u32 = 300;
/// A field with this bit begins with its length, so that a reader can skip it.
const OPTIONAL: u32 = 1 << 13;
const STORE_ID: u32 = OPTIONAL + 1;

/// The tag that ends the fields of a new file.
const END_OF_FILE: u64 = 1;

/// The state after all records of a manifest.
#[derive(Default)]
pub(crate) struct ManifestContents {
    pub store_id: Vec<u8>,
    /// The names of the column families by their numbers, except the default one.
    pub families: BTreeMap<u64, String>,
    pub data_files: BTreeMap<u64, ListedFile>,
    /// Logs with lower numbers are flushed.
    pub oldest_log: u64,
    /// The last record is incomplete.
    pub is_torn: bool,
    logs: BTreeSet<u64>,
}

pub(crate) struct ListedFile {
    pub family: u64,
    pub bytes: u64,
}

impl ManifestContents {
    /// `None` if the manifest has a field that this release never writes.
    pub(crate) fn parse(manifest: &[u8]) -> Option<Self> {
        let sound = sound_part(manifest)?;
        let mut contents = Self { is_torn: sound.end < manifest.len(), ..Self::default() };
        for record in sound.records {
            contents.apply(Fields(&record))?;
        }
        Some(contents)
    }

    /// The numbers of the logs with unflushed writes. `own` is the number of the manifest.
    ///
    /// Each flush records the log that it has begun. An opening records only a lower bound for its log, and then creates
    /// that log just before the manifest.
    pub(crate) fn live_logs(&self, own: u64, present: &BTreeSet<u64>) -> BTreeSet<u64> {
        let mut live: BTreeSet<u64> = present.range(self.oldest_log..).copied().collect();
        // Without families, the store's creation was interrupted.
        if self.oldest_log < own && live.range(..own).next().is_none() && !self.families.is_empty()
        {
            live.insert(own - 1);
        }
        live.extend(self.logs.range(self.oldest_log.max(own + 1)..));
        live
    }

    fn apply(&mut self, mut fields: Fields<'_>) -> Option<()> {
        let mut family = 0;
        let mut added = Vec::new();
        while !fields.0.is_empty() {
            match u32::try_from(fields.number()?).ok()? {
                STORE_ID => self.store_id = fields.bytes()?.to_vec(),
                LOG => drop(self.logs.insert(fields.number()?)),
                OLDEST_LOG => self.oldest_log = self.oldest_log.max(fields.number()?),
                DELETED_FILE => {
                    let _level = fields.number()?;
                    self.data_files.remove(&fields.number()?);
                }
                NEW_FILE => added.push(fields.new_file()?),
                COLUMN_FAMILY => family = fields.number()?,
                NEW_FAMILY => {
                    self.families.insert(family, String::from_utf8_lossy(fields.bytes()?).into());
                }
                NEXT_FILE | LAST_SEQUENCE | PREVIOUS_LOG | HIGHEST_FAMILY | ATOMIC_GROUP => {
                    fields.number()?;
                }
                tag if tag == COMPARATOR || tag & OPTIONAL != 0 => {
                    fields.bytes()?;
                }
                _ => return None,
            }
        }
        for (number, bytes) in added {
            self.data_files.insert(number, ListedFile { family, bytes });
        }
        Some(())
    }
}

/// Decodes the varint at the start of these bytes.
pub(crate) fn first_number(bytes: &[u8]) -> Option<u64> {
    Fields(bytes).number()
}

/// The unread rest of a record.
struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    /// The reverse of `put_varint`.
    fn number(&mut self) -> Option<u64> {
        let last = self.0.iter().position(|byte| byte & 0x80 == 0)?;
        let bytes = self.0.split_off(..=last)?;
        Some(bytes.iter().rfold(0, |number, byte| number << 7 | u64::from(byte & 0x7f)))
    }

    fn bytes(&mut self) -> Option<&'a [u8]> {
        let length = usize::try_from(self.number()?).ok()?;
        self.0.split_off(..length)
    }

    /// The number and the size of a new data file.
    fn new_file(&mut self) -> Option<(u64, u64)> {
        let _level = self.number()?;
        let file = (self.number()?, self.number()?);
        let _keys = [self.bytes()?, self.bytes()?];
        let _sequences = [self.number()?, self.number()?];
        while self.number()? != END_OF_FILE {
            self.bytes()?;
        }
        Some(file)
    }
}
