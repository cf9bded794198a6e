//! `starling backup undo`.

use std::ffi::OsString;
use std::path::PathBuf;

use anyhow::{bail, ensure};
use clap::Args;
use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Value, json};

use super::TargetArgs;
use super::confirming::confirming;
use crate::client::NodeArgs;
use crate::exit::Outcome;
use crate::output::{self, JsonList, tell};
use crate::readable::{in_short, readable, shortened};
use starling_admin::client::quoted_key;
use starling_admin::errors::WrongUsage;
use starling_admin::words::counted;
use starling_api::batch::KeyName;
use starling_backup::fields::ThreeValues;
use starling_backup::history::times::{TimeArg, shown_time};
use starling_backup::undo::{
    Difference, UndoCounts, UndoEnd, UndoFinding, UndoOptions, UndoReport, Undone, undo,
};
use starling_types::dates;
use starling_types::{Bucket, Key};

/// The exit code if keys or fields were skipped.
const SKIPPED: u8 = 4;

#[derive(Args, Debug)]
pub(crate) struct UndoArgs {
    #[command(flatten)]
    target: TargetArgs,
    /// The bucket
    bucket: Bucket,
    /// A time before the mistake: RFC 3339, a local 13:05, 'yesterday 13:05' or '2026-12-29 13:05', or 90m for that long ago
    #[arg(long, value_name = "TIME")]
    from: TimeArg,
    /// A time after the mistake. Later writes stay [default: latest]
    #[arg(long, value_name = "TIME")]
    to: Option<TimeArg>,
    /// Only the keys that begin with this text
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    prefix: Option<OsString>,
    /// Only this field of JSON objects, such as /title; can be repeated. No key is then created or deleted
    #[arg(long, value_name = "/PATH", value_parser = pointer)]
    field: Vec<String>,
    /// In an exact bucket, write what can be undone, even if that is only a part of an atomic batch
    #[arg(long)]
    partial: bool,
    /// Also put back a key if the history can't rule out that a client has deleted it after --to, such as a key that
    /// has expired since
    #[arg(long, conflicts_with = "field")]
    with_deleted: bool,
    /// Write the changes. Needs --from and --to with their dates
    #[arg(long)]
    yes: bool,
    /// Where temporary files are kept [default: ~/.cache]
    #[arg(long, value_name = "DIR")]
    work_dir: Option<PathBuf>,
    /// Write the result as JSON, with the whole values of skipped keys
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    node: NodeArgs,
}

fn pointer(text: &str) -> Result<String, &'static str> {
    let is_valid =
        text.starts_with('/') && text.split('~').skip(1).all(|rest| rest.starts_with(['0', '1']));
    is_valid.then(|| text.to_owned()).ok_or(
        "write a field as /title or /address/city, with ~1 for a slash in a name, and ~0 for ~",
    )
}

/// A skipped key or field, as `--json` shows it. An absent value is left out.
#[derive(Serialize)]
struct SkipView<'a> {
    #[serde(flatten)]
    key: KeyName<'a>,
    field: Option<String>,
    reason: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    from: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    to: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    now: Option<Box<RawValue>>,
}

pub(super) async fn run(args: UndoArgs) -> anyhow::Result<Outcome> {
    let why = "--yes needs both --from and --to with their dates, because a repeat with other times would undo later writes. \
               Without --yes, the command prints the line to run";
    let are_absolute =
        matches!((args.from, args.to), (TimeArg::Absolute(_), Some(TimeArg::Absolute(_))));
    ensure!(!args.yes || are_absolute, WrongUsage(why.into()));
    let options = UndoOptions {
        bucket: args.bucket.clone(),
        from: args.from,
        to: args.to,
        prefix: args.prefix.clone(),
        field: args.field.clone(),
        partial: args.partial,
        with_deleted: args.with_deleted,
        writes: args.yes,
        work_dir: args.work_dir.clone(),
    };
    let Undone { times_ms, end, cleaned } =
        undo(&args.target.place().open()?, &args.node.client()?, &options).await?;
    let outcome = args.conclude(times_ms, end)?;
    cleaned.map(|()| outcome)
}

impl UndoArgs {
    fn conclude(
        &self,
        times: [u64; 2],
        UndoEnd { report, is_written, obstacle }: UndoEnd,
    ) -> anyhow::Result<Outcome> {
        let counts = report.counts;
        let command = confirming(std::env::args_os(), &shown_time(times[0]), &shown_time(times[1]));
        let command = (!self.yes && counts.writes() > 0 && obstacle.is_none()).then_some(command);
        let [from, to] = times.map(dates::rfc3339);
        let head = json!({"bucket": self.bucket, "from": from, "to": to, "command": command, "obstacle": obstacle});
        print(report, self.json.then_some(head), is_written)?;
        match obstacle {
            Some(why) if self.yes => {
                bail!("nothing was written: {why}. With --partial, the undo writes what it can")
            }
            Some(why) => tell!(
                "starling: this undo would write nothing: {why}. With --partial, it writes what it can"
            ),
            None => {}
        }
        if counts.writes() + counts.skipped + counts.present == 0 {
            tell!(
                "starling: warning: there is NOTHING TO UNDO. Check the times, --prefix and --field; \
                 `starling backup history` shows when a key has changed"
            );
        }
        if let Some(command) = command.filter(|_| !self.json) {
            output::write_line(&format!("nothing was written. To do it, run:\n  {command}"))?;
        }
        Ok(if is_written && counts.skipped > 0 { Outcome::Code(SKIPPED) } else { Outcome::Done })
    }
}

/// Prints the report: as JSON, if `head` has the other fields.
fn print(mut report: UndoReport, head: Option<Value>, is_written: bool) -> anyhow::Result<()> {
    let mut examples = Vec::new();
    for finding in report.findings()? {
        let UndoFinding { key, difference, is_deletion, reason } = finding?;
        let (name, [from, to, now]) = in_words(&Key::new(key)?, &difference);
        match reason {
            None if is_deletion => examples.push(format!("{name}: {now} -> {}", in_short(None))),
            None => examples.push(format!("{name}: {now} -> {from}")),
            Some(_) if head.is_some() => {}
            Some(reason) => output::write_line(&format!(
                "skipped {name}: {reason}\n  at --from  {from}\n  at --to    {to}\n  now        {now}"
            ))?,
        }
    }
    if let Some(mut head) = head {
        head["written"] = is_written.into();
        head["keys"] = json!(report.counts);
        head["examples"] = examples.into();
        let mut list = JsonList::begin(&head, "skipped")?;
        for finding in report.findings()? {
            if let UndoFinding { key, difference, reason: Some(reason), .. } = finding? {
                // JSON has line ends only as white space.
                let line = serde_json::to_string(&view_of(&Key::new(key)?, &reason, difference))?;
                list.push(&RawValue::from_string(line.replace(['\n', '\r'], " "))?)?;
            }
        }
        return list.end();
    }
    if !is_written && !examples.is_empty() {
        output::write_line(&format!("for example:\n  {}", examples.join("\n  ")))?;
    }
    let UndoCounts { put_back, deleted, skipped, present, excluded } = report.counts;
    let keys = counted(put_back, "key", "keys");
    let mut line = match is_written {
        true => format!("put back {keys}, deleted {deleted}, and skipped {skipped}"),
        false => format!("would put back {keys}, delete {deleted}, and skip {skipped}"),
    };
    line.extend((present > 0).then(|| format!("; already undone: {present}")));
    line.extend((excluded > 0).then(|| format!("; --field excludes {excluded}")));
    Ok(output::write_line(&line)?)
}

/// The name of a key or field, and its three values for display.
fn in_words(key: &Key, difference: &Difference) -> (String, [String; 3]) {
    match difference {
        Difference::Key(values) => (
            quoted_key(key),
            [&values.from, &values.to, &values.now].map(|it| in_short(it.as_ref())),
        ),
        Difference::Field(path, ThreeValues { from, to, now }) => (
            format!("{} {}", quoted_key(key), shortened(path.as_bytes())),
            [from, to, now].map(|json| {
                json.as_ref().map_or_else(|| in_short(None), |it| shortened(it.as_bytes()))
            }),
        ),
    }
}

fn view_of<'a>(key: &'a Key, reason: &'a str, difference: Difference) -> SkipView<'a> {
    let (field, ThreeValues { from, to, now }) = match difference {
        Difference::Key(values) => {
            (None, values.and_then(|entry| to_raw_value(&readable(entry).ok()?).ok()))
        }
        Difference::Field(path, values) => {
            (Some(path), values.and_then(|json| RawValue::from_string(json).ok()))
        }
    };
    SkipView { key: KeyName::of(key.as_bytes()), field, reason, from, to, now }
}
