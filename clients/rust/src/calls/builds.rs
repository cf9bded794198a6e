//! Lets `configure` wait for the indexes that it declares.

use std::time::Duration;

use http::Method;
use serde_json::{Map, Value};
use tokio::time::{Instant, sleep};

use super::scope::Scope;
use crate::answer::INDEX_BUILDING;
use crate::properties::indexes_in_state;
use crate::sending::Outgoing;
use crate::sending::deadline::Deadline;
use crate::{Answer, Error, Failure};

const INDEX_FAILED: &str = "index-failed";
const POLL_EVERY: Duration = Duration::from_secs(1);

/// Reads the properties of the scope's bucket.
pub(super) async fn read_properties(scope: &Scope, deadline: Deadline) -> Result<Answer, Error> {
    let path = format!("/v1/buckets/{}", scope.bucket);
    let mut request = Outgoing::new(Method::GET, path, String::new());
    request.takes_timeout = false;
    scope.sender.send(&mut request, deadline).await
}

/// Returns the bucket's properties once all indexes that the patch declares are ready.
pub(super) async fn until_built(
    scope: &Scope,
    patch: &Map<String, Value>,
    mut answer: Answer,
    deadline: Deadline,
) -> Result<Answer, Error> {
    if !patch.contains_key("indexes") {
        return Ok(answer);
    }
    loop {
        let current = answer.json()?;
        if let Some(index) = indexes_in_state(patch, &current, "failed").first() {
            return Err(failed(scope, index, deadline).await);
        }
        let building = indexes_in_state(patch, &current, "building");
        let Some(index) = building.first() else { return Ok(answer) };
        if deadline.has_passed(Instant::now() + POLL_EVERY) {
            return Err(unfinished(index, deadline, ""));
        }
        sleep(POLL_EVERY).await;
        answer = match read_properties(scope, deadline).await {
            Err(Error::Unavailable(why)) => {
                return Err(unfinished(index, deadline, &format!(" ({why})")));
            }
            read => read?,
        };
    }
}

/// Builds the error for a unique index whose build found duplicates. Queries the index, because only a query's error
/// names the two conflicting keys. Falls back to a general message, for instance if the `read` right is missing.
async fn failed(scope: &Scope, index: &str, deadline: Deadline) -> Error {
    let path = format!("/v1/index/{}/{index}", scope.bucket);
    let mut query = Outgoing::new(Method::GET, path, "&limit=1".into());
    match scope.sender.send(&mut query, deadline).await {
        Err(error) if error.code() == Some(INDEX_FAILED) => error,
        _ => Error::Refused(Failure {
            message: format!(
                "index {index} has failed, because two keys have the same values: change one of \
                 them, and declare the index again"
            ),
            code: Some(INDEX_FAILED.into()),
            ..Failure::default()
        }),
    }
}

fn unfinished(index: &str, deadline: Deadline, cause: &str) -> Error {
    let message = format!(
        "index {index} is being built, and was not ready within {:?}{cause}: call configure again \
         to wait longer",
        deadline.total
    );
    Error::Unavailable(Failure { message, code: Some(INDEX_BUILDING.into()), ..Failure::default() })
}
