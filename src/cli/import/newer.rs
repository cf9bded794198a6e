//! The dates that `import --keep-newer` compares.

use anyhow::Context as _;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::dump::Entry;

/// When the latest version of an entry was written.
pub(super) fn modified(entry: &Entry) -> anyhow::Result<OffsetDateTime> {
    let dates = entry.versions.iter().chain([entry]).filter_map(|it| it.modified.as_deref());
    let dates = dates.map(parse).collect::<anyhow::Result<Vec<_>>>()?;
    dates.into_iter().max().context("--keep-newer needs the field modified, which exports have")
}

pub(super) fn parse(date: &str) -> anyhow::Result<OffsetDateTime> {
    OffsetDateTime::parse(date, &Rfc3339).context("modified is not an RFC 3339 date")
}
