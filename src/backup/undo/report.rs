//! Counts what an undo does, and keeps what it skips.

use std::fs::File;
use std::io::{BufReader, BufWriter, Seek as _};

use serde::{Deserialize, Serialize};

use super::decision::{Difference, KeyAction, KeyPlan};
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

/// A change that the undo makes or skips.
#[derive(Serialize, Deserialize)]
pub struct UndoFinding {
    pub key: Vec<u8>,
    pub difference: Difference,
    pub is_deletion: bool,
    /// Why it is skipped. `None` for an example of the writes.
    pub reason: Option<String>,
}

pub struct UndoReport {
    pub counts: UndoCounts,
    /// The last key that has its earlier state already, at least in one field.
    pub last_done: Option<Key>,
    /// The first key that needs a write.
    pub first_due: Option<Key>,
    examples: usize,
    /// There may be more findings than fit in memory.
    findings: BufWriter<File>,
}

impl UndoReport {
    pub(super) fn new(temporary: File) -> Self {
        Self {
            counts: UndoCounts::default(),
            last_done: None,
            first_due: None,
            examples: 0,
            findings: BufWriter::new(temporary),
        }
    }

    pub(super) fn add(&mut self, plan: KeyPlan) -> anyhow::Result<()> {
        match plan.action {
            KeyAction::Nothing => {}
            KeyAction::Outside => self.counts.excluded += 1,
            KeyAction::Done => self.counts.present += 1,
            KeyAction::PutBack => self.counts.put_back += 1,
            KeyAction::Delete => self.counts.deleted += 1,
        }
        self.counts.skipped += u64::from(!plan.skipped.is_empty());
        if !plan.changes.is_empty() && self.first_due.as_ref().is_none_or(|first| plan.key < *first)
        {
            self.first_due = Some(plan.key.clone());
        }
        if plan.has_done_part {
            self.last_done = self.last_done.take().max(Some(plan.key.clone()));
        }
        let examples = plan.changes.len().min(EXAMPLES - self.examples);
        self.examples += examples;
        let examples = plan.changes.into_iter().take(examples).map(|change| (None, change));
        let skipped = plan.skipped.into_iter().map(|(reason, change)| (Some(reason), change));
        for (reason, difference) in examples.chain(skipped) {
            let is_deletion = plan.action == KeyAction::Delete;
            let finding =
                UndoFinding { key: plan.key.as_bytes().into(), difference, is_deletion, reason };
            serde_json::to_writer(&mut self.findings, &finding)?;
        }
        Ok(())
    }

    /// Reads the findings from the first one on.
    pub fn findings(
        &mut self,
    ) -> anyhow::Result<impl Iterator<Item = serde_json::Result<UndoFinding>>> {
        self.findings.rewind()?;
        Ok(serde_json::Deserializer::from_reader(BufReader::new(self.findings.get_ref()))
            .into_iter())
    }
}
