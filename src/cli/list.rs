//! `starling list`.

use std::ffi::OsString;
use std::num::NonZeroUsize;

use anyhow::Context as _;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use clap::Args;
use serde::Serialize;
use serde_json::{Value, json};

use super::exit::Outcome;
use super::key_output::KeyOutput;
use super::output::tell;
use super::{level, output};
use crate::client::NodeArgs;
use starling_admin::errors::WrongUsage;
use starling_admin::pages::Pages;
use starling_api::keys::KeyView;
use starling_types::printable::escape_line;
use starling_types::{Bucket, Level};

/// Lists the keys of a bucket that have values, one per line. A single group of a bucket with group_by is listed in
/// order; otherwise the order is undefined.
#[derive(Args, Debug)]
pub(super) struct ListArgs {
    /// The bucket
    bucket: Bucket,
    /// Only keys that begin with this
    prefix: Option<OsString>,
    /// First key to list
    #[arg(long, value_name = "KEY")]
    start: Option<OsString>,
    /// Stop before this key
    #[arg(long, value_name = "KEY")]
    end: Option<OsString>,
    /// The greatest key first; only within one group
    #[arg(long)]
    reverse: bool,
    #[command(flatten)]
    lines: KeyLinesArgs,
    /// How many replicas must answer
    #[arg(long, value_name = "LEVEL", value_parser = level::of_reads())]
    consistency: Option<Level>,
    /// In an exact bucket: accept a list that is out of date by at most this time, such as 10s
    #[arg(long = "max-staleness", value_name = "TIME", conflicts_with = "consistency")]
    #[arg(value_parser = level::parse_staleness)]
    max_staleness_ms: Option<u64>,
    #[command(flatten)]
    node: NodeArgs,
}

/// The options of commands that print a line for each key.
#[derive(Args, Debug)]
pub(super) struct KeyLinesArgs {
    /// List or count at most this many keys
    #[arg(long, value_name = "N")]
    limit: Option<NonZeroUsize>,
    /// Also show when each was written, and its size in bytes
    #[arg(long, short, conflicts_with = "json")]
    long: bool,
    /// Write each key and its metadata as JSON, one object per line
    #[arg(long)]
    json: bool,
    /// Print only the number of keys
    #[arg(long, conflicts_with = "long")]
    count: bool,
    /// End each key with NUL instead of a newline, for `xargs -0`. Without this, a key with a line break is an error,
    /// except on a terminal
    #[arg(long, short = '0')]
    pub(super) null: bool,
}

pub(super) async fn run(args: ListArgs) -> anyhow::Result<Outcome> {
    let reverse = args.reverse.then(|| OsString::from("true"));
    let staleness = args.max_staleness_ms.map(|ms| OsString::from(format!("{ms}ms")));
    let pages = Pages::new(args.node.client()?, &args.bucket, args.consistency)
        .with("prefix", args.prefix.as_deref())
        .with("start", args.start.as_deref())
        .with("end", args.end.as_deref())
        .with("max_staleness", staleness.as_deref())
        .with("reverse", reverse.as_deref());
    args.lines.print(pages).await
}

impl KeyLinesArgs {
    pub(super) async fn print(&self, mut pages: Pages) -> anyhow::Result<Outcome> {
        if self.null && (self.json || self.count) {
            return Err(WrongUsage("-0 can't be used with --json or --count".into()).into());
        }
        let mut left = self.limit.map_or(usize::MAX, NonZeroUsize::get);
        if self.count {
            let count = add_up(pages, left).await?;
            if self.json {
                output::write_json(&json!({"count": count}))?;
            } else {
                output::write_line(&count.to_string())?;
            }
            return Ok(Outcome::Done);
        }
        let form = KeyOutput::new(self.null);
        while left > 0
            && let Some(page) = pages.next(left).await?
        {
            if let Some(hint) = &page.hint {
                tell!("starling: {}", escape_line(hint));
            }
            left -= page.keys.len().min(left);
            let mut lines = Vec::new();
            for key in &page.keys {
                self.write_line(&mut lines, key, form)?;
            }
            // Stop if the pipe was closed, as by `| head`.
            if !output::write_on(&lines)? {
                break;
            }
        }
        Ok(Outcome::Done)
    }

    fn write_line(
        &self,
        lines: &mut Vec<u8>,
        key: &KeyView,
        form: KeyOutput,
    ) -> anyhow::Result<()> {
        if self.json {
            serde_json::to_writer(&mut *lines, &KeyLine::try_from(key)?)?;
            lines.push(b'\n');
        } else {
            if self.long {
                let size = key.bytes.map(|bytes| bytes.to_string());
                let size = size.unwrap_or_else(|| format!("{} siblings", key.siblings));
                lines.extend_from_slice(format!("{}  {size:>12}  ", key.modified).as_bytes());
            }
            lines.extend(form.record(&name_of(key)?)?);
        }
        Ok(())
    }
}

/// Adds up the counts of all pages, up to `most`.
async fn add_up(mut pages: Pages, most: usize) -> anyhow::Result<usize> {
    let mut count = 0;
    while count < most
        && let Some(page) = pages.count_next(most - count).await?
    {
        if let Some(hint) = &page.hint {
            tell!("starling: {}", escape_line(hint));
        }
        count += page.count as usize;
    }
    Ok(count)
}

/// A listed key, as the node returns it.
#[derive(Serialize)]
struct KeyLine {
    #[serde(flatten)]
    key: KeyView,
    #[serde(skip_serializing_if = "Option::is_none")]
    versions: Option<Vec<Value>>,
}

impl TryFrom<&KeyView> for KeyLine {
    type Error = serde_json::Error;

    fn try_from(key: &KeyView) -> Result<Self, Self::Error> {
        let mut key = key.clone();
        let versions = key.versions.take().map(|versions| {
            let versions = versions.iter().map(|version| {
                let mut json = serde_json::to_value(version)?;
                // `"value": null` means a deleted sibling. Omit the field for a live sibling whose value was not
                // fetched.
                if let Some(fields) = json.as_object_mut().filter(|_| !version.deleted) {
                    fields.retain(|name, value| name != "value" || !value.is_null());
                }
                Ok(json)
            });
            versions.collect::<Result<_, Self::Error>>()
        });
        Ok(Self { key, versions: versions.transpose()? })
    }
}

/// The bytes of a key.
pub(super) fn name_of(key: &KeyView) -> anyhow::Result<Vec<u8>> {
    match (&key.key, &key.key64) {
        (Some(text), _) => Ok(text.clone().into_bytes()),
        (None, Some(encoded)) => {
            URL_SAFE_NO_PAD.decode(encoded).context("a key in the response is not base64url")
        }
        (None, None) => anyhow::bail!("the response has a key without a name"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::{KeyLine, KeyView};
    use starling_admin::words::shown;

    #[test]
    fn only_deleted_siblings_have_a_value_that_is_null() {
        let version = |deleted: bool| {
            json!({"version": "a-1", "deleted": deleted, "content_type": null, "content_encoding": null,
                   "meta": {}, "modified": "2026-12-19T10:00:00.000Z"})
        };
        let key: KeyView = serde_json::from_value(json!({
            "key": "a", "version": null, "etag": "", "context": "", "siblings": 2, "modified": "",
            "expires": null, "bytes": null, "content_type": null, "content_encoding": null, "meta": {},
            "versions": [version(false), version(true)],
        }))
        .expect("a key");
        let line = serde_json::to_value(KeyLine::try_from(&key).expect("JSON")).expect("JSON");
        assert_eq!(line["versions"][0].get("value"), None);
        assert_eq!(line["versions"][1].get("value"), Some(&Value::Null));
        assert_eq!(line["siblings"], 2);
    }

    #[test]
    fn only_keys_that_would_disturb_a_terminal_are_escaped() {
        assert_eq!(shown("gr\u{fc}n a/b".as_bytes()), "gr\u{fc}n a/b");
        assert_eq!(shown(b"\x1b[31m"), "\\x1b[31m");
        assert_eq!(shown(b"\xff"), "\\xff");
    }
}
