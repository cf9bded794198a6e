//! Counts and prints what an undo does.

use std::fs::File;
use std::io::{BufRead as _, BufReader, BufWriter, Seek as _, Write as _};

use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Value, json};

use super::decision::{Difference, KeyAction, KeyPlan};
use crate::backup::fields::ThreeValues;
use crate::client::quoted_key;
use crate::import::counted;
use crate::output::{self, JsonList};
use crate::readable::{in_short, readable, shortened};
use starling_api::batch::KeyName;
use starling_types::Key;

const EXAMPLES: usize = 5;

/// The keys of an undo by their outcome. A key can have both fields that are put back and skipped ones.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct UndoCounts {
    pub put_back: u64,
    pub deleted: u64,
    pub skipped: u64,
    /// They have their earlier state already.
    pub present: u64,
    /// `--field` excludes their changes.
    pub excluded: u64,
}

impl UndoCounts {
    pub const fn writes(self) -> u64 {
        self.put_back + self.deleted
    }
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

pub struct UndoReport {
    pub counts: UndoCounts,
    /// The last key that has its earlier state already, at least in one field.
    pub last_done: Option<Key>,
    /// The first key that needs a write.
    pub first_due: Option<Key>,
    as_json: bool,
    examples: Vec<String>,
    /// The lines about skipped keys. There may be more than fit in memory.
    skips: BufWriter<File>,
}

impl UndoReport {
    pub fn new(as_json: bool, temporary: File) -> Self {
        Self {
            counts: UndoCounts::default(),
            last_done: None,
            first_due: None,
            as_json,
            examples: Vec::new(),
            skips: BufWriter::new(temporary),
        }
    }

    pub fn add(&mut self, plan: KeyPlan) -> anyhow::Result<()> {
        match plan.action {
            KeyAction::Nothing => {}
            KeyAction::Outside => self.counts.excluded += 1,
            KeyAction::Done => self.counts.present += 1,
            KeyAction::PutBack => self.counts.put_back += 1,
            KeyAction::Delete => self.counts.deleted += 1,
        }
        self.counts.skipped += u64::from(!plan.skipped.is_empty());
        for change in plan.changes.iter().take(EXAMPLES - self.examples.len()) {
            let (name, [from, _, now]) = in_words(&plan.key, change);
            let from = if plan.action == KeyAction::Delete { in_short(None) } else { from };
            self.examples.push(format!("{name}: {now} -> {from}"));
        }
        for (reason, difference) in plan.skipped {
            if self.as_json {
                // JSON has line ends only as white space.
                let line = serde_json::to_string(&view_of(&plan.key, &reason, difference))?
                    .replace(['\n', '\r'], " ");
                writeln!(self.skips, "{line}")?;
            } else {
                let (name, [from, to, now]) = in_words(&plan.key, &difference);
                writeln!(
                    self.skips,
                    "skipped {name}: {reason}\n  at --from  {from}\n  at --to    {to}\n  now        {now}"
                )?;
            }
        }
        if !plan.changes.is_empty() && self.first_due.as_ref().is_none_or(|first| plan.key < *first)
        {
            self.first_due = Some(plan.key.clone());
        }
        if plan.has_done_part {
            self.last_done = self.last_done.take().max(Some(plan.key));
        }
        Ok(())
    }

    /// Prints the report. `head` has the other fields for `--json`.
    pub fn print(self, mut head: Value, is_written: bool) -> anyhow::Result<()> {
        let mut skips = self.skips.into_inner()?;
        skips.rewind()?;
        let mut lines = BufReader::new(skips).lines();
        if self.as_json {
            (head["written"], head["keys"], head["examples"]) =
                (is_written.into(), json!(self.counts), self.examples.into());
            let mut list = JsonList::begin(&head, "skipped")?;
            lines.try_for_each(|line| list.push(&RawValue::from_string(line?)?))?;
            return list.end();
        }
        lines.try_for_each(|line| output::write_line(&line?))?;
        if !is_written && !self.examples.is_empty() {
            output::write_line(&format!("for example:\n  {}", self.examples.join("\n  ")))?;
        }
        let UndoCounts { put_back, deleted, skipped, present, excluded } = self.counts;
        let keys = counted(put_back, "key", "keys");
        let mut line = match is_written {
            true => format!("put back {keys}, deleted {deleted}, and skipped {skipped}"),
            false => format!("would put back {keys}, delete {deleted}, and skip {skipped}"),
        };
        line.extend((present > 0).then(|| format!("; already undone: {present}")));
        line.extend((excluded > 0).then(|| format!("; --field excludes {excluded}")));
        Ok(output::write_line(&line)?)
    }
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
