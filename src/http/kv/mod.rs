//! GET, HEAD, PUT, POST, PATCH and DELETE of keys. Operations of a batch share what they do with these.

mod before;
mod edit;
mod get;
mod idempotency;
mod siblings;
mod touch;
mod write;

use crate::app::{App, Call};
use crate::error::Failure;
use crate::parameters::{Kind, RawParameters};
use starling_node::operation::Terms;
use starling_types::{Bucket, Level};

pub use edit::{edit, explain_edit, make_edit};
pub use get::{get, not_found, said, unmodified};
pub use idempotency::{IDEMPOTENCY_KEY, intent_of_batch, named, sender};
pub use siblings::{describe, put_into, type_of};
pub use touch::touch;
pub use write::{delete, put, seen, value};

/// Reads level, timeout and the like, and notes the level for the metrics.
pub fn terms(
    app: &App,
    call: &mut Call<'_>,
    asked: &RawParameters<'_>,
    (kind, bucket): (Kind, &Bucket),
) -> Result<Terms, Failure> {
    let terms = asked.terms(kind, || app.replica_count(bucket))?;
    call.level = terms.level.map_or("default", level_label);
    Ok(Terms {
        level: terms.level,
        sloppy: terms.sloppy,
        deadline: call.started + terms.timeout,
        request_id: call.request_id.clone(),
    })
}

/// A few texts only: they become labels of metrics.
fn level_label(level: Level) -> &'static str {
    match level {
        Level::Any => "any",
        Level::One => "one",
        Level::Two => "two",
        Level::Three => "three",
        Level::Quorum => "quorum",
        Level::All => "all",
        Level::Count(_) => "count",
    }
}
