//! Turns the keys of a backup into the entries of an import.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use indicatif::ProgressBar;
use tokio::sync::mpsc;

use crate::backup::contents::BackupContents;
use crate::backup::list::{rfc3339, rfc3339_with_ms};
use crate::dump::Entry;
use crate::exit::in_one_line;
use crate::import::{FoundEntry, Limits};
use crate::output::tell;
use starling_api::batch::KeyName;
use starling_server::backup::merged::Version;
use starling_types::{Bucket, Key};

/// Reads the keys of one bucket from the checkpoints.
pub(super) struct BucketReading {
    pub contents: Arc<BackupContents>,
    pub bucket: Bucket,
    pub limits: Limits,
    pub bar: ProgressBar,
}

impl BucketReading {
    /// Sends the keys to the channel, and stops if the receiver is dropped. Skips the keys that the cluster would
    /// reject, and returns their number. Blocks the thread.
    pub(super) fn send(&self, sender: &mpsc::Sender<anyhow::Result<FoundEntry>>) -> u64 {
        let (mut count, mut refused) = (0, 0);
        for partition in &self.contents.buckets[&self.bucket] {
            for found in self.contents.keys(&self.bucket, *partition) {
                let found = found.map(|(key, versions)| (entry_of(&key, &versions), key));
                if let Ok((entry, key)) = &found
                    && let Err(why) = self.limits.check(entry)
                {
                    let (bucket, why) = (&self.bucket, in_one_line(&why));
                    self.bar.suspend(|| tell!("starling: {bucket}/{key} is left out: {why}"));
                    refused += 1;
                    continue;
                }
                count += 1;
                let has_failed = found.is_err();
                let found = found.map(|(entry, _)| FoundEntry::of_backup(entry, count));
                if sender.blocking_send(found).is_err() || has_failed {
                    return refused;
                }
            }
            self.bar.inc(1);
        }
        refused
    }
}

/// Converts a key and its versions to an export entry.
fn entry_of(key: &Key, versions: &[Version]) -> Entry {
    let version = |version: &Version| {
        let mut entry = Entry {
            modified: Some(rfc3339_with_ms(version.stamp().wall_ms())),
            expires: version.expires_ms().map(rfc3339),
            ..Entry::default()
        };
        if let Some(value) = version.value() {
            entry.value = Some(STANDARD.encode(&value.body));
            entry.content_type = value.content_type.as_ref().map(|it| it.as_str().into());
            entry.content_encoding = value.content_encoding.as_ref().map(|it| it.as_str().into());
            entry.modified = value.written().map(ToString::to_string).or(entry.modified);
            let meta = value.shown_meta();
            entry.meta =
                meta.map(|(name, text)| (name.as_str().into(), text.as_str().into())).collect();
        }
        entry
    };
    let mut entry = match versions {
        [only] => version(only),
        _ => Entry { versions: versions.iter().map(version).collect(), ..Entry::default() },
    };
    match KeyName::of(key.as_bytes()) {
        KeyName::Text(text) => entry.key = Some(text.into()),
        KeyName::Base64(text) => entry.key64 = Some(text),
    }
    entry
}
