//! Waits for a condition of the cluster, also while nodes restart.

use std::collections::HashMap;
use std::time::Duration;

use anyhow::{anyhow, bail};
use http::StatusCode;
use tokio::time::{Instant, sleep, timeout};

use crate::client::{Client, json, problem, send};
use crate::errors::{Refused, Unanswered};
use crate::progress::Progress;
use crate::scheme::has_met_plain_port;
use starling_types::Ttl;

const ASK_EVERY: Duration = Duration::from_millis(500);

/// The shortest time before a reason is printed again.
const REPEAT_AFTER: Duration = Duration::from_secs(60);

/// A node that takes longer to respond is asked again.
pub const PATIENCE: Duration = Duration::from_secs(10);

/// The reason to keep waiting.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct NotYet(pub String);

/// The reasons for waiting that were printed recently. Remembering only the last is not enough, because reasons can
/// alternate, for example if each names one of several failing nodes.
#[derive(Default)]
struct Printed {
    last: String,
    recent: HashMap<String, Instant>,
}

impl Printed {
    /// Returns whether to print a reason now, and remembers it if so.
    fn admit(&mut self, reason: &str) -> bool {
        self.recent.retain(|_, at| at.elapsed() < REPEAT_AFTER);
        let is_new = self.last != reason && !self.recent.contains_key(reason);
        if is_new {
            reason.clone_into(&mut self.last);
            self.recent.insert(reason.to_owned(), Instant::now());
        }
        is_new
    }
}

/// Repeats a check while it fails with [`NotYet`] or no node responds. Reports each new reason.
pub async fn until<T>(
    progress: &Progress,
    limit: Option<Ttl>,
    mut check: impl AsyncFnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let mut missing = "no node has responded".to_owned();
    let waiting = async {
        let mut printed = Printed::default();
        loop {
            missing = match check().await {
                // No wait makes a port speak TLS.
                Err(error) if has_met_plain_port(&error.to_string()) => return Err(error),
                Err(error) if error.is::<NotYet>() || error.is::<Unanswered>() => error.to_string(),
                ended => return ended,
            };
            if printed.admit(&missing) {
                progress.waiting(&missing);
            }
            sleep(ASK_EVERY).await;
        }
    };
    let Some(limit) = limit else { return waiting.await };
    let waited = timeout(Duration::from_millis(limit.ms()), waiting).await;
    waited.map_err(|_| anyhow!("gave up after {limit}: {missing}"))?
}

/// Fetches JSON. A temporary refusal is a [`NotYet`].
pub async fn fetch(client: &Client, path: &str) -> anyhow::Result<serde_json::Value> {
    let response = send(client.request("GET", path).timeout(PATIENCE)).await?;
    if response.status.is_server_error() || response.status == StatusCode::TOO_MANY_REQUESTS {
        // Leave out the request id. Otherwise each poll would seem to fail for a new reason.
        let why = problem(&response).downcast::<Refused>();
        bail!(NotYet(why.map_or_else(|other| other.to_string(), |refused| refused.detail)));
    }
    json(&response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn alternating_reasons_are_printed_once_a_minute_and_a_steady_one_only_once() {
        let mut printed = Printed::default();
        assert_eq!(["a", "b", "a", "b"].map(|it| printed.admit(it)), [true, true, false, false]);
        sleep(REPEAT_AFTER).await;
        assert_eq!(["b", "a", "a"].map(|it| printed.admit(it)), [false, true, false]);
    }
}
