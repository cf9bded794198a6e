//! The dates that `import --keep-newer` compares.

use anyhow::Context as _;
use chrono::{DateTime, Utc};

use starling_admin::dump::Entry;
use starling_types::dates;

/// When the latest value of an entry was written. Deletions among its siblings don't count, because restores and imports
/// date them again.
pub(super) fn modified(entry: &Entry) -> anyhow::Result<DateTime<Utc>> {
    let values = entry.versions.iter().filter(|version| version.has_value());
    let dates = values.filter_map(|it| it.modified.as_deref()).map(parse);
    let latest = dates.collect::<anyhow::Result<Vec<_>>>()?.into_iter().max();
    let own = entry.modified.as_deref().map(parse).transpose()?;
    latest.or(own).context("--keep-newer needs the field modified, which exports have")
}

pub(super) fn parse(date: &str) -> anyhow::Result<DateTime<Utc>> {
    dates::parse(date).context("modified is not an RFC 3339 date")
}
