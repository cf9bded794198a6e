//! `starling backup history`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::rc::Rc;

use anyhow::ensure;
use clap::Args;
use serde::Serialize;
use serde_json::json;

use super::{ClusterChoice, TargetArgs};
use crate::exit::Outcome;
use crate::output::{self, JsonList, tell};
use crate::readable::{in_short, readable, shortened};
use starling_admin::client::quoted_key;
use starling_admin::dump::Entry;
use starling_admin::errors::WrongUsage;
use starling_backup::fields::{ChangedFields, field_at, is_object};
use starling_backup::history::key::LastingState;
use starling_backup::history::times::shown_time;
use starling_types::dates;
use starling_types::{Bucket, Key};

/// How many changed fields a row shows.
const MOST_SHOWN: usize = 20;

#[derive(Args, Debug)]
pub(crate) struct KeyHistoryArgs {
    #[command(flatten)]
    target: TargetArgs,
    /// The bucket
    bucket: Bucket,
    /// The key
    key: OsString,
    #[command(flatten)]
    choice: ClusterChoice,
    /// Write the states as JSON, with their whole values
    #[arg(long)]
    json: bool,
}

#[derive(Serialize)]
struct StateView {
    from: String,
    until: String,
    /// `None` if the key has no value.
    entry: Option<Entry>,
}

pub(super) async fn run(args: KeyHistoryArgs) -> anyhow::Result<Outcome> {
    let key =
        Key::new(args.key.as_bytes().to_vec()).map_err(|error| WrongUsage(error.to_string()))?;
    let target = args.target.place().open()?;
    let timeline =
        target.choose_histories(args.choice.cluster.as_deref(), Some(&args.bucket)).await?[0]
            .timeline()
            .await?;
    let stretches = timeline.stretches();
    let mut printer = Printer { json: None, printed: None, has_printed: false };
    if args.json {
        printer.json = Some(JsonList::begin(&json!({"bucket": args.bucket}), "states")?);
    }
    timeline.states_of(&key, |state| printer.print(state)).await?;
    let had_value = printer.finish()?;
    if let Some(ms) = timeline.latest_ms().filter(|_| !args.json) {
        tell!("starling: the history has no writes after {} yet", shown_time(ms));
    }
    if stretches.len() > 1 {
        tell!(
            "starling: the history has gaps, which may hide states; `starling backup list` shows them"
        );
    }
    timeline.refuse_if_broken()?;
    ensure!(
        had_value,
        "key {} has no value at any moment in the history of {}",
        quoted_key(&key),
        args.bucket
    );
    Ok(Outcome::Done)
}

/// Prints the states of a key.
struct Printer {
    json: Option<JsonList>,

    /// The value in the previous row.
    printed: Option<Entry>,
    has_printed: bool,
}

impl Printer {
    fn print(
        &mut self,
        LastingState { state, from_ms, until_ms }: LastingState,
    ) -> anyhow::Result<()> {
        let entry = state.map(|it| Rc::unwrap_or_clone(it).entry);
        let is_first = !std::mem::replace(&mut self.has_printed, true);
        if let Some(list) = &mut self.json {
            let from = dates::rfc3339(from_ms);
            let until = dates::rfc3339(until_ms);
            return list.push(&StateView { from, until, entry: entry.map(readable).transpose()? });
        }
        let from = shown_time(from_ms);
        let until = shown_time(until_ms);
        if is_first {
            output::write_line(&format!("{:1$}  {2:1$}  VALUE", "FROM", from.len(), "UNTIL"))?;
        }
        let changes = self.printed.as_ref().zip(entry.as_ref()).and_then(changed_fields);
        let value = changes.unwrap_or_else(|| in_short(entry.as_ref()));
        self.printed = entry;
        Ok(output::write_line(&format!("{from}  {until}  {value}"))?)
    }

    /// Returns whether the key has ever had a value.
    fn finish(self) -> anyhow::Result<bool> {
        self.json.map(JsonList::end).transpose()?;
        Ok(self.has_printed)
    }
}

/// Describes the changes between two JSON objects. `None` for other values, and if no field has changed.
fn changed_fields((before, after): (&Entry, &Entry)) -> Option<String> {
    let object = |entry: &Entry| {
        let [only] = entry.all_versions() else { return None };
        String::from_utf8(only.body().ok()??).ok().filter(|json| is_object(json))
    };
    let objects = [object(before)?, object(after)?];
    let mut fields = ChangedFields::default();
    fields.add("", Some(&objects[0]), Some(&objects[1]));
    let change = |path: &str| {
        let [old, new] = objects.each_ref().map(|json| {
            field_at(json, path).map_or_else(|| in_short(None), |it| shortened(it.as_bytes()))
        });
        format!("{}: {old} -> {new}", shortened(path.as_bytes()))
    };
    let changes: Vec<String> = fields.paths().take(MOST_SHOWN).map(change).collect();
    let mut line = changes.join(", ");
    if fields.paths().len() > MOST_SHOWN {
        line += &format!(", and {} more", fields.paths().len() - MOST_SHOWN);
    }
    line.extend(after.expires.as_ref().map(|date| format!(" (expires {date})")));
    (!changes.is_empty()).then_some(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changes(before: &str, after: &str) -> Option<String> {
        let entry = |json: &str| Entry { json: Some(json.into()), ..Entry::default() };
        changed_fields((&entry(before), &entry(after)))
    }

    #[test]
    fn a_row_shows_the_fields_that_changed() {
        let shown = changes(
            r#"{"body":"long","title":"Login","by":{"a/b":1,"c":2},"old":1.50}"#,
            r#"{"body":"long","title":"undefined","by":{"a/b":2,"c":2},"new":[]}"#,
        );
        let expected = r#"/by/a~1b: 1 -> 2, /new: (none) -> [], /old: 1.50 -> (none), /title: "Login" -> "undefined""#;
        assert_eq!(shown.as_deref(), Some(expected));
        let wide: serde_json::Map<_, _> = (0..25).map(|n| (n.to_string(), n.into())).collect();
        let shown = changes("{}", &json!(wide).to_string()).expect("two objects");
        assert!(shown.ends_with(", and 5 more"), "{shown}");
    }

    #[test]
    fn other_values_are_shown_as_they_are() {
        for [before, after] in
            [["1", "2"], ["{}", "[]"], ["7", "{}"], [r#"{"a":1}"#, r#"{ "a": 1 }"#]]
        {
            assert_eq!(changes(before, after), None, "{before} {after}");
        }
    }
}
