//! Reads of a key whose write depends on what is there.
//!
//! Such a read decides nothing by itself. The write has the condition that the key still holds the set of versions that was
//! read, and that is checked where the write is minted, as an `If-Match` is.

use crate::app::App;
use starling_node::operation::{
    Condition, Get, GetAnswer, OperationError, RequestOptions, Seen, Write,
};
use starling_node::view::LevelView;
use starling_types::Level;

/// What a read is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wanted {
    /// What the key holds, without the values.
    Heads,
    /// The value.
    Value,
    /// The value, from all replicas: a stale one that keeps the write from finding what was read is repaired.
    ValueOfAll,
}

/// Reads the key of a write at the write's own level.
pub(super) async fn read(
    app: &App,
    write: &Write,
    wanted: Wanted,
) -> Result<GetAnswer, OperationError> {
    let path = &write.mutation.path;
    if let Some(level) = write.terms.level {
        level.for_write(app.replica_count(&path.bucket))?;
    }
    let level = write.terms.level.or_else(|| match app.service.bucket(&path.bucket).ok()?.w {
        LevelView::Name(name) => Level::parse_name(&name).ok(),
        LevelView::Count(count) => Level::parse_count(&count.to_string()).ok(),
    });
    // No read can ask for `any`: one replica is the least.
    let level = level.map(|level| if level == Level::Any { Level::One } else { level });
    let get = |level| {
        let terms = RequestOptions { level, ..write.terms.clone() };
        let with_bodies = wanted != Wanted::Heads;
        app.service.get(Get { path: path.clone(), version: None, with_bodies, terms })
    };
    if wanted == Wanted::ValueOfAll {
        match get(Some(Level::All)).await {
            Err(OperationError::Unavailable(_)) => {}
            found => return found,
        }
    }
    get(level).await
}

/// The condition of a write whose key must not have changed after a date, in seconds since 1970. A key of which nothing is
/// known has no date.
pub(super) fn unchanged_since(date_s: u64, found: &GetAnswer, seen: &Seen) -> Condition {
    let is_unchanged = found.modified.is_none_or(|modified| modified.dated_s <= date_s);
    // A date can't say which of several siblings the client has seen. A context can.
    let are_seen = found.siblings < 2 || seen.is_told();
    // The empty list never holds. So the answer is the usual one, or that of a write that was done before.
    Condition::SetIsOneOf(if is_unchanged && are_seen { vec![found.set] } else { Vec::new() })
}
