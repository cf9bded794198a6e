//! The one policy by which requests are repeated.

use std::sync::Once;
use std::time::Duration;

use starling_client::{Answer, Request};
use tokio::time::{Instant, sleep};

use crate::client::{Client, MAYBE_DONE, problem, send_write};
use crate::errors::{Unanswered, doubted, in_one_line};
use crate::note;

/// The error code of a rate-limited request.
pub const RATE_LIMITED: &str = "rate-limited";

/// The pauses before each retry. The last one repeats.
const PAUSES_MS: [u64; 5] = [200, 500, 1_000, 3_000, 5_000];

/// How long a node may take to restart.
const RESTART: Duration = Duration::from_secs(60);

/// The default pause after a rate-limited request. A node saves up at most one second of unused rate, so a long pause
/// would waste capacity.
const RATE_PAUSE: Duration = Duration::from_millis(500);

/// Whether a status may pass: the node is too busy, lacks replicas, or is away behind a proxy.
pub const fn may_pass(status: u16) -> bool {
    matches!(status, 429 | 502..=504)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Patience {
    /// Five retries, and none if no node responds.
    Brief,
    ForRestart,
}

/// The retries of one request, or of the operations of one batch.
pub struct Retries {
    patience: Patience,
    begun: Instant,
    made: usize,
}

impl Retries {
    pub fn new(patience: Patience) -> Self {
        Self { patience, begun: Instant::now(), made: 0 }
    }

    /// Pauses before the next try. Returns false if none is left.
    pub async fn pause(&mut self) -> bool {
        let is_left = match self.patience {
            Patience::Brief => self.made < PAUSES_MS.len(),
            Patience::ForRestart => self.begun.elapsed() < RESTART,
        };
        if is_left {
            sleep(Duration::from_millis(PAUSES_MS[self.made.min(PAUSES_MS.len() - 1)])).await;
            self.made += 1;
        }
        is_left
    }
}

impl Client {
    /// Sends a repeatable request with [`Patience::Brief`].
    pub async fn send_again(&self, request: impl Fn() -> Request) -> anyhow::Result<Answer> {
        Ok(self.send_retrying(Patience::Brief, request).await?.0)
    }

    /// Sends a repeatable request with [`Patience::ForRestart`].
    pub async fn send_patiently(&self, request: impl Fn() -> Request) -> anyhow::Result<Answer> {
        Ok(self.send_retrying(Patience::ForRestart, request).await?.0)
    }

    /// Sends a request until its response is final. Also returns whether a failed try may have been applied.
    pub async fn send_retrying(
        &self,
        patience: Patience,
        request: impl Fn() -> Request,
    ) -> anyhow::Result<(Answer, bool)> {
        let mut retries = Retries::new(patience);
        let mut is_in_doubt = false;
        loop {
            let why = match send_write(request(), MAYBE_DONE).await {
                Ok((answer, may_be_applied)) => {
                    is_in_doubt |= may_be_applied;
                    if answer.header("starling-error") == Some(RATE_LIMITED) {
                        self.wait_for_rate(answer.header("retry-after")).await;
                        continue;
                    }
                    if !may_pass(answer.status.as_u16()) {
                        return Ok((answer, is_in_doubt));
                    }
                    problem(&answer)
                }
                Err(error) if patience == Patience::ForRestart && error.is::<Unanswered>() => error,
                Err(error) => return Err(error),
            };
            if patience == Patience::ForRestart && retries.made == PAUSES_MS.len() - 1 {
                note!(self, "trying again for up to a minute: {}", in_one_line(&why));
            }
            if !retries.pause().await {
                return Err(if is_in_doubt { doubted(why, MAYBE_DONE) } else { why });
            }
        }
    }

    /// Pauses after a rate-limited request. Such requests are retried without end, because one large page can exhaust
    /// the limit for minutes.
    pub async fn wait_for_rate(&self, retry_after: Option<&str>) {
        static WARNED: Once = Once::new();
        WARNED.call_once(|| {
            note!(self, "a limit of the token or the bucket slows this command down")
        });
        // The limit may be raised meanwhile, so a long wait is cut short.
        let seconds = retry_after.and_then(|text| text.parse::<u64>().ok());
        sleep(seconds.map_or(RATE_PAUSE, |it| Duration::from_secs(it.clamp(1, 5)))).await;
    }
}
