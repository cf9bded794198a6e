//! `starling cluster status --watch`.

use std::io::IsTerminal;
use std::time::Duration;

use anyhow::anyhow;
use tokio::time::{sleep, timeout};

use super::status::Page;
use crate::exit::Outcome;
use crate::output;
use crate::signals::StopSignals;
use starling_admin::client::Client;
use starling_types::printable::escape_line;

/// How often the node is asked.
const ASK_EVERY: Duration = Duration::from_secs(2);

/// Shows the cluster until Ctrl-C. Redraws the page on a terminal, and otherwise prints a line whenever the verdict
/// changes.
pub(super) async fn run(client: &Client, as_json: bool) -> anyhow::Result<Outcome> {
    let mut signals = StopSignals::catch()?;
    let is_redrawn = std::io::stdout().is_terminal() && !as_json;
    // Fail at once if the first request fails: the address is probably wrong.
    let mut page = Page::fetch(client).await?;
    let mut shown = None;
    loop {
        let text = match (is_redrawn, shown.as_ref() != Some(&page.sentence)) {
            (true, _) => output::redrawn(&page.text),
            (false, true) if as_json => escape_line(&page.answer.to_string()) + "\n",
            (false, true) => escape_line(&page.sentence) + "\n",
            (false, false) => String::new(),
        };
        if !output::write_styled(&text)? {
            return Ok(Outcome::Done);
        }
        shown = Some(page.sentence);
        let next = async {
            sleep(ASK_EVERY).await;
            let silence = client.silence();
            let silent = |_| Err(anyhow!("the node has said nothing for {silence:?}"));
            timeout(silence, Page::fetch(client)).await.unwrap_or_else(silent)
        };
        page = tokio::select! {
            biased;
            () = signals.received() => return Ok(Outcome::Done),
            next = next => next.unwrap_or_else(|error| Page::unknown(&error)),
        };
    }
}
