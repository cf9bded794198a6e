//! `starling watch`.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{ErrorKind, Write as _};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::Duration;

use anyhow::Context as _;
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use clap::Args;
use serde_json::Value;
use starling_client::{Bytes, ChangePage, Changes};
use tokio::time::timeout;

use super::exit::Outcome;
use super::output::{self, tell};
use super::signals::StopSignals;
use crate::client::NodeArgs;
use starling_admin::client::{problem, send};
use starling_admin::words::shown;
use starling_types::Bucket;

/// Warn the user after this long without a page. Healthy nodes send one at least every 15 s, even if nothing has
/// changed.
const SILENCE: Duration = Duration::from_secs(25);

/// Prints `+ key` for each written key and `- key` for each deleted one, until Ctrl-C. A key may be printed twice, and
/// several quick writes of a key may be printed as one. The bucket needs `starling bucket set BUCKET --changes true`.
#[derive(Args, Debug)]
pub(super) struct FollowArgs {
    /// The bucket
    bucket: Bucket,
    /// Only keys that begin with this
    prefix: Option<OsString>,
    /// Where to begin: now, beginning (all keys first), or a position
    #[arg(long, value_name = "POSITION", default_value = "now", allow_hyphen_values = true)]
    since: String,
    /// Keep the position in this file. If the file exists, continue from it and ignore --since
    #[arg(long, value_name = "FILE")]
    save: Option<PathBuf>,
    /// Also print each value, after a tab. Bytes that are not printable text are escaped
    #[arg(long)]
    values: bool,
    /// Write each change as JSON, an object a line
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    node: NodeArgs,
}

pub(super) async fn run(args: FollowArgs) -> anyhow::Result<Outcome> {
    let mut signals = StopSignals::catch()?;
    let client = args.node.client()?;
    let mut saved = args.save.as_deref().map(load).transpose()?.flatten();
    if saved.is_none() {
        // Check the address first: the library would retry a mistyped one forever.
        tokio::select! {
            reached = send(client.request("GET", "/healthz")) => drop(reached?),
            () = signals.received() => return Ok(Outcome::Done),
        }
    }
    let prefix = args.prefix.as_deref().unwrap_or_default().as_bytes();
    let since = saved.as_ref().unwrap_or(&args.since);
    let mut changes = client.bucket(&args.bucket).changes(prefix).since(since);
    let mut is_copying = false;
    loop {
        let page = tokio::select! {
            page = next_page(&mut changes, args.values) => page?,
            () = signals.received() => return Ok(Outcome::Done),
        };
        // If stdout is closed (`| head`), exit without saving the position, because this page may not have been read.
        if !output::write_on(args.lines(&page, &mut is_copying)?.as_bytes())? {
            return Ok(Outcome::Done);
        }
        // After a reset, the feed sends all keys again. Don't save a position until they have all arrived: a run that
        // resumed midway could not report when the full set is complete.
        let is_news = !is_copying && saved.as_ref() != Some(&page.next);
        if let Some(file) = args.save.as_ref().filter(|_| is_news) {
            save(file, &page.next).with_context(|| format!("can't write {}", file.display()))?;
            saved = Some(page.next);
        }
    }
}

/// Waits for a page. Prints a note on stderr if the nodes stop responding, and another when they respond again.
async fn next_page(
    changes: &mut Changes<Bytes>,
    with_values: bool,
) -> anyhow::Result<ChangePage<Value>> {
    let mut next = pin!(changes.next_as(with_values));
    let page = match timeout(SILENCE, &mut next).await {
        Ok(page) => page,
        Err(_) => {
            tell!("no node can send the changes; still trying");
            next.await.inspect(|_| tell!("the nodes respond again"))
        }
    };
    page.map_err(|error| error.answer().map_or_else(|| error.clone().into(), problem))
}

impl FollowArgs {
    fn lines(&self, page: &ChangePage<Value>, is_copying: &mut bool) -> anyhow::Result<String> {
        let mut lines = String::new();
        if page.reset {
            *is_copying = true;
            tell!("reset: all keys follow; forget the keys that do not come");
            lines.extend(self.json.then_some("{\"reset\":true}\n"));
        }
        for change in &page.entries {
            lines += &if self.json { change.to_string() } else { self.line(change)? };
            lines.push('\n');
        }
        if page.caught_up && std::mem::take(is_copying) {
            tell!("caught up: all keys have come");
            lines.extend(self.json.then_some("{\"caught_up\":true}\n"));
        }
        Ok(lines)
    }

    /// Formats a change. The values of siblings are separated by tabs.
    fn line(&self, change: &Value) -> anyhow::Result<String> {
        let key = match change["key64"].as_str() {
            Some(encoded) => URL_SAFE_NO_PAD.decode(encoded)?,
            None => change["key"].as_str().context("the response has a key without a name")?.into(),
        };
        let sign = if change["deleted"] == true { '-' } else { '+' };
        let mut line = format!("{sign} {}", shown(&key));
        let versions =
            change["versions"].as_array().map_or(std::slice::from_ref(change), Vec::as_slice);
        for value in versions.iter().filter_map(|it| it["value"].as_str()).filter(|_| self.values) {
            line += &format!("\t{}", shown(&STANDARD.decode(value)?));
        }
        Ok(line)
    }
}

/// The position in a file. `None` if the file is missing or empty.
fn load(file: &Path) -> anyhow::Result<Option<String>> {
    match fs::read_to_string(file) {
        Ok(text) => Ok(Some(text.trim().to_owned()).filter(|text| !text.is_empty())),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("can't read {}", file.display())),
    }
}

/// Replaces the file in one step, so a crash leaves the old position or the new one.
fn save(file: &Path, position: &str) -> std::io::Result<()> {
    let mut new = file.as_os_str().to_owned();
    new.push(".new");
    let mut written = File::create(&new)?;
    writeln!(written, "{position}")?;
    written.sync_data()?;
    fs::rename(new, file)
}
