//! The workloads. To add one, write its file and name it in [`WORKLOADS`].
//!
//! Some checks apply to every workload: a follower reads the change feed, the replicas are compared, and values read
//! are traced to their writes. Exact buckets are also checked for linearizability.

use futures_util::future::LocalBoxFuture;

use crate::client::Client;
use crate::history::{Kind, Operation, Outcome};
use crate::judge::Evidence;
use crate::report::Finding;

mod bank;
mod conditions;
mod counters;
mod deletes;
mod indexes;
mod one_writer;
mod register;
mod sessions;
mod sets;
mod shared_keys;

pub(crate) static WORKLOADS: &[Workload] = &[
    register::WORKLOAD,
    bank::WORKLOAD,
    sets::WORKLOAD,
    deletes::WORKLOAD,
    one_writer::WORKLOAD,
    counters::WORKLOAD,
    conditions::WORKLOAD,
    indexes::QUERIES,
    indexes::CLAIMS,
    sessions::ORDINARY,
    sessions::EXACT,
];

/// The workloads of a run on several sites.
pub(crate) static SITE_WORKLOADS: &[Workload] =
    &[sets::WORKLOAD, deletes::WORKLOAD, shared_keys::WORKLOAD, counters::WORKLOAD];

/// The buckets of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BucketKind {
    Ordinary,
    Exact,
    Documents,
    /// An ordinary bucket with an index.
    Indexed,
    /// An exact bucket with a unique index and a non-unique one.
    Unique,
}

impl BucketKind {
    pub(crate) const fn has_indexes(self) -> bool {
        matches!(self, Self::Indexed | Self::Unique)
    }
}

/// Defines what a set of clients does, and how the results are checked.
pub(crate) struct Workload {
    pub name: &'static str,
    pub bucket: BucketKind,
    /// Performs one step of a client: at least one operation. Each written value must be unique.
    pub step: for<'a> fn(&'a mut Client<'_>) -> LocalBoxFuture<'a, ()>,
    /// Checks the promises that only this workload can check.
    pub check: fn(&Evidence<'_>) -> Vec<Finding>,
}

impl Workload {
    pub(crate) fn is_exact(&self) -> bool {
        matches!(self.bucket, BucketKind::Exact | BucketKind::Unique)
    }

    pub(crate) fn has_sessions(&self) -> bool {
        [sessions::ORDINARY.name, sessions::EXACT.name].contains(&self.name)
    }

    /// The minimum number of its clients. `counters` has many, because concurrent edits of a key never conflict.
    pub(crate) fn fewest_clients(&self) -> usize {
        if self.name == counters::WORKLOAD.name { 16 } else { 3 }
    }

    /// Whether a key may have the same value again later. Removing an edit can restore an earlier document.
    pub(crate) fn repeats_values(&self) -> bool {
        self.name == conditions::WORKLOAD.name
    }

    /// Whether its writes record the values that they replace.
    pub(crate) fn records_replaced(&self) -> bool {
        self.name == shared_keys::WORKLOAD.name
    }

    /// An operation that has just begun.
    pub(crate) fn operation(&self, kind: Kind, now_us: u64) -> Operation {
        Operation {
            workload: self.name.into(),
            kind,
            begun_us: now_us,
            ended_us: now_us,
            outcome: Outcome::Failed,
            items: Vec::new(),
            attempts: Vec::new(),
            page: None,
            guarantee: None,
            site: None,
        }
    }
}
