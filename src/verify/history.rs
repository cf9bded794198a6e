//! The record of a run, and its file: one line of JSON about the run, then one line for each operation.

use std::collections::BTreeSet;
use std::io::{BufRead, Write};

use anyhow::{Context as _, ensure};
use serde::{Deserialize, Serialize};

/// The version of the file.
const FORMAT: u32 = 1;

/// The format version of a history with several sites. It is higher so that older releases reject the file: they would
/// ignore the sites, and report false anomalies.
const SITES_FORMAT: u32 = 2;

/// Everything that a run has seen.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    pub run: RunFacts,
    /// The operations, in the order in which they began.
    pub operations: Vec<Operation>,
}

/// The facts of a whole run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RunFacts {
    /// When the run began, in seconds since 1970.
    pub begun: u64,
    /// The prefix of all keys of the run. Keys in operations omit this prefix and the workload's name.
    pub prefix: String,
    /// The addresses that the requests went to.
    pub nodes: Vec<String>,
    /// The names of the workloads.
    pub workloads: Vec<String>,
    /// How long the workloads ran.
    pub duration_us: u64,
    /// Nodes whose replicas were down or incomplete at the end.
    pub not_compared: BTreeSet<String>,
    /// Keys whose replicas agreed only after a read at `all`.
    pub repaired_by_reads: u64,
    /// Keys whose replicas still differed or were unreachable at the end. An ongoing fault could explain either.
    pub unsettled_keys: u64,
    /// How often the change feed told a follower to start over. The reset on a follower's first page is not counted.
    pub resets: u64,
    /// Why the run's keys could not be removed.
    pub left_behind: Option<String>,
    /// The name of the ordinary bucket.
    pub bucket: String,
    /// The sites, if there are several.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub sites: Vec<SiteFacts>,
}

/// One of several sites.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteFacts {
    /// The node addresses.
    pub nodes: Vec<String>,
    /// When the site reported that it had all acknowledged writes of the other sites. `None` if it never did.
    pub caught_up_us: Option<u64>,
}

/// One request with all its attempts, or one observation at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    pub workload: String,
    pub kind: Kind,
    /// When the first attempt was sent, in microseconds since the beginning of the run.
    pub begun_us: u64,
    /// When the last attempt ended.
    pub ended_us: u64,
    pub outcome: Outcome,
    /// The keys that were read or written. The access was atomic, except for the final listing of an ordinary bucket.
    pub items: Vec<Item>,
    /// The requests that were sent for it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub attempts: Vec<Attempt>,
    /// Set if the operation read one page of an index query. `items` then has the results, in response order.
    #[serde(default, skip_serializing_if = "is_default")]
    pub page: Option<QueryPage>,
    /// Set in the workloads of sessions.
    #[serde(default, skip_serializing_if = "is_default")]
    pub guarantee: Option<Guarantee>,
    /// The site that the operation was sent to, counted from 1. `None` in a run with a single site.
    #[serde(default, skip_serializing_if = "is_default")]
    pub site: Option<usize>,
}

/// The guarantee that an operation has requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Guarantee {
    /// The operation belongs to a session.
    Session {
        /// A number that no other session of the run has.
        id: u64,
        /// Whether its consistency level was `one`. Such a write may be lost.
        at_one: bool,
    },
    /// A read with this `max_staleness`.
    MaxStalenessMs(u64),
}

/// The place of a page in its query.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueryPage {
    pub query: Query,
    /// The number of pages before it.
    pub number: usize,
    /// Whether the response had no cursor.
    pub is_last: bool,
}

/// A query on an index with two fields: the text `group`, and a numeric tag or claim.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Query {
    /// A number that no other query of the run has.
    pub id: u64,
    /// The name of the index.
    pub index: String,
    /// The value of the first field.
    pub group: String,
    /// The value of the second field.
    #[serde(skip_serializing_if = "is_default")]
    pub equal: Option<i64>,
    /// The inclusive lower bound of the second field.
    #[serde(skip_serializing_if = "is_default")]
    pub start: Option<i64>,
    /// The exclusive upper bound of the second field.
    #[serde(skip_serializing_if = "is_default")]
    pub end: Option<i64>,
    /// Whether the greatest value comes first.
    pub reverse: bool,
    /// The maximum page size.
    pub limit: usize,
}

/// The kinds of operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// A PUT, a DELETE, an edit or an atomic batch of PUTs.
    Write,
    /// A GET or an atomic batch of GETs, at `quorum`.
    Read,
    /// A GET at `one`, or with `max_staleness`.
    ReadAtOne,
    /// One page of a list or of a query, at `quorum`.
    List,
    /// A page of changes that the follower got.
    Changes,
    /// The workload's final list of keys. Unlisted keys have no value. It is recorded again if it changes.
    LastList,
    /// The follower's copy of all keys at the end.
    FollowerCopy,
    /// A key whose replicas still differ at the end of the run. Each item describes one replica, with version ids in
    /// `values`.
    Replicas,
    /// All keys of the workload at one site, listed after the sites had caught up with each other.
    SiteCopy,
}

/// How an operation ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Outcome {
    Ok,
    /// A condition did not hold, or a unique index has refused it.
    Refused,
    /// It failed, and had no effect.
    Failed,
    /// A write failed, and may have an effect at any later time.
    Unknown,
}

/// One key of an operation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Item {
    pub key: String,
    /// The value or the edit that was written, or the values that were read. Empty for a delete, and for a key without a value.
    pub values: Vec<String>,
    /// The revision in an exact bucket; otherwise 0.
    #[serde(default, skip_serializing_if = "is_default")]
    pub revision: u64,
    /// The condition of a write in an exact bucket: the revision of the value, or 0 for no value.
    #[serde(default, skip_serializing_if = "is_default")]
    pub if_revision: Option<u64>,
    /// Whether the `if_revision` condition failed.
    #[serde(default, skip_serializing_if = "is_default")]
    pub refused: bool,
    /// For `Kind::Replicas`: the node that stores this replica.
    #[serde(default, skip_serializing_if = "is_default")]
    pub replica: Option<String>,
    /// The values that the context of a write covers. Only in the workload `shared-keys`. In `conditions`, the
    /// number in the response that the write's condition came from.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replaces: Vec<String>,
}

/// One request to one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    pub node: String,
    pub begun_us: u64,
    pub ended_us: u64,
    /// Why it failed: the status and code of the error, `no connection` or `no response`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub error: Option<String>,
    /// Whether it had a timeout of a few milliseconds, to leave a write half done.
    #[serde(default, skip_serializing_if = "is_default")]
    pub hurried: bool,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// The first line of the file.
#[derive(Serialize, Deserialize)]
struct Head {
    format: u32,
    operations: usize,
    #[serde(flatten)]
    run: RunFacts,
}

impl Operation {
    /// Whether a workload's client sent the operation, as opposed to a follower or the final checks.
    pub fn is_load(&self) -> bool {
        matches!(self.kind, Kind::Write | Kind::Read | Kind::ReadAtOne | Kind::List)
    }

    /// Whether this is a successful read that must reflect all writes acknowledged before it began.
    pub(crate) fn is_fresh_read(&self) -> bool {
        self.outcome == Outcome::Ok && matches!(self.kind, Kind::Read | Kind::List | Kind::LastList)
    }

    /// Whether it is a read that may be stale without any bound.
    pub(crate) fn is_weak_read(&self) -> bool {
        self.kind == Kind::ReadAtOne && self.guarantee.is_none()
    }

    /// Whether it is a write that may have had an effect.
    pub(crate) fn may_have_written(&self) -> bool {
        self.kind == Kind::Write && matches!(self.outcome, Outcome::Ok | Outcome::Unknown)
    }
}

impl History {
    /// Writes the file.
    ///
    /// # Errors
    /// If the file can't be written.
    pub fn write(&self, mut file: impl Write) -> anyhow::Result<()> {
        let format = if self.run.sites.is_empty() { FORMAT } else { SITES_FORMAT };
        let head = Head { format, operations: self.operations.len(), run: self.run.clone() };
        writeln!(file, "{}", serde_json::to_string(&head)?)?;
        for operation in &self.operations {
            writeln!(file, "{}", serde_json::to_string(operation)?)?;
        }
        Ok(file.flush()?)
    }

    /// Reads the file.
    ///
    /// # Errors
    /// If the file is not a history, or is incomplete. A verdict on a partial history could be wrong.
    pub fn read(file: impl BufRead) -> anyhow::Result<Self> {
        const FOREIGN: &str = "it is not a file of `starling verify --history`";
        let mut lines = (1..).zip(file.lines());
        let first = lines.next().context("it is empty")?.1.context(FOREIGN)?;
        let first: serde_json::Value =
            serde_json::from_str(first.trim_start_matches('\u{feff}')).ok().context(FOREIGN)?;
        let format = first["format"].as_u64().context(FOREIGN)?;
        ensure!(
            format <= SITES_FORMAT.into(),
            "it has format {format}: use a later release of starling"
        );
        let head = Head::deserialize(first).context(FOREIGN)?;
        let mut operations = Vec::new();
        for (number, line) in lines {
            let line = line.with_context(|| format!("line {number} can't be read"))?;
            if !line.trim().is_empty() {
                let operation = serde_json::from_str(&line);
                operations.push(operation.with_context(|| format!("line {number} is damaged"))?);
            }
        }
        let found = operations.len();
        let expected = head.operations;
        ensure!(found == expected, "it has {found} operations, and its first line says {expected}");
        Ok(Self { run: head.run, operations })
    }
}
