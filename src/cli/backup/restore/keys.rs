//! Turns the keys of a backup into the entries of an import.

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

pub(super) type EntrySender = mpsc::Sender<anyhow::Result<FoundEntry>>;

/// Numbers the keys of one bucket, and leaves out those that the cluster would reject.
pub(super) struct KeyFilter {
    pub bucket: Bucket,
    pub limits: Limits,
    pub bar: ProgressBar,
    pub admitted: u64,
    pub refused: u64,
}

impl KeyFilter {
    pub(super) fn admit(&mut self, entry: Entry) -> Option<FoundEntry> {
        if let Err(why) = self.limits.check(&entry) {
            let key = entry.name().map(|key| key.to_string()).unwrap_or_default();
            self.bar.suspend(|| {
                tell!("starling: {}/{key} is left out: {}", self.bucket, in_one_line(&why))
            });
            self.refused += 1;
            return None;
        }
        self.admitted += 1;
        Some(FoundEntry::of_backup(entry, self.admitted))
    }
}

/// Sends the keys of the filter's bucket to the channel, and stops if the receiver is dropped. Blocks the thread.
pub(super) fn send_keys(
    contents: &BackupContents,
    filter: &mut KeyFilter,
    sender: &EntrySender,
) -> anyhow::Result<()> {
    let bucket = filter.bucket.clone();
    for partition in &contents.buckets[&bucket] {
        for found in contents.keys(&bucket, *partition) {
            let (key, versions) = found?;
            if filter
                .admit(entry_of(&key, &versions))
                .is_some_and(|found| sender.blocking_send(Ok(found)).is_err())
            {
                return Ok(());
            }
        }
        filter.bar.inc(1);
    }
    Ok(())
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
