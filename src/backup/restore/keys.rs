//! Turns the keys of a backup into the entries of an import.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};

use crate::contents::BackupContents;
use starling_admin::dump::Entry;
use starling_admin::errors::in_one_line;
use starling_admin::note;
use starling_admin::progress::{Meter, Progress};
use starling_api::batch::KeyName;
use starling_import::{FoundEntry, Limits};
use starling_server::backup::merged::Version;
use starling_types::dates;
use starling_types::{Bucket, Key};

/// Hands entries to the writer. It bounds their size in memory, and the channel bounds their number.
pub(super) struct EntrySender {
    pub entries: mpsc::Sender<anyhow::Result<FoundEntry>>,
    pub sent_bytes: usize,
    /// The limit of `sent_bytes`. The writer raises it after each batch.
    pub allowed_bytes: watch::Receiver<usize>,
}

impl EntrySender {
    /// Sends an entry, and waits until the next one may be read. Returns false if the writer has stopped.
    pub(super) async fn send(&mut self, found: FoundEntry) -> bool {
        self.sent_bytes += found.memory_bytes();
        self.entries.send(Ok(found)).await.is_ok()
            && self.allowed_bytes.wait_for(|allowed| self.sent_bytes <= *allowed).await.is_ok()
    }
}

/// Numbers the keys of one bucket, and leaves out those that the cluster would reject.
pub(super) struct KeyFilter {
    pub bucket: Bucket,
    pub limits: Limits,
    pub bar: Arc<dyn Meter>,
    pub progress: Progress,
    pub admitted: u64,
    pub refused: u64,
}

impl KeyFilter {
    pub(super) fn admit(&mut self, entry: Entry) -> Option<FoundEntry> {
        if let Err(why) = self.limits.check(&entry) {
            let key = entry.name().map(|key| key.to_string()).unwrap_or_default();
            note!(self, "{}/{key} is left out: {}", self.bucket, in_one_line(&why));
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
    mut sender: EntrySender,
) -> anyhow::Result<()> {
    let bucket = filter.bucket.clone();
    let runtime = Handle::current();
    for partition in &contents.buckets[&bucket] {
        for found in contents.keys(&bucket, *partition) {
            let (key, versions) = found?;
            if filter
                .admit(entry_of(&key, &versions))
                .is_some_and(|found| !runtime.block_on(sender.send(found)))
            {
                return Ok(());
            }
        }
        filter.bar.advance(1);
    }
    Ok(())
}

/// Converts a key and its versions to an export entry.
fn entry_of(key: &Key, versions: &[Version]) -> Entry {
    let version = |version: &Version| {
        let mut entry = Entry {
            modified: Some(dates::rfc3339(version.stamp().wall_ms())),
            expires: version.expires_ms().map(dates::short_rfc3339),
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
