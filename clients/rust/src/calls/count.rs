//! `count`: adds up the pages of a list's or a query's count.

use serde::Deserialize;

use super::awaited;
use super::list::PageOf;
use crate::{Error, Failure, Format};

/// The body of a count response.
#[derive(Deserialize)]
struct Counted {
    count: u64,
    next: Option<String>,
    hint: Option<String>,
}

/// The number of keys with a prefix; see [`Bucket::count`](crate::Bucket::count).
#[must_use = "it begins with `.await`"]
pub struct Count<F: Format> {
    pub(super) page: PageOf<F>,
}

impl<F: Format> Count<F> {
    pub(crate) fn new(page: PageOf<F>) -> Self {
        Self { page }
    }

    pub(super) async fn run(self) -> Result<u64, Error> {
        let mut page = self.page;
        let mut total = 0_u64;
        loop {
            // A page takes from 1 ms to a second on a healthy node, so it is not timed as any `Work`.
            let answer = page.send("&count=true", None).await?;
            let Ok(Counted { count, next, hint }) = answer.json() else {
                let message = format!(
                    "{} without a count, which is not from a node: is there a proxy, or another \
                     server?",
                    answer.status.as_u16()
                );
                return Err(Error::Refused(Failure { message, ..Failure::default() }));
            };
            page.scope.sender.hints.log_once(hint.as_deref());
            total = total.saturating_add(count);
            if next.is_none() {
                return Ok(total);
            }
            page = page.cursor(next);
        }
    }
}

awaited!([F: Format] Count<F> => 'static u64);
