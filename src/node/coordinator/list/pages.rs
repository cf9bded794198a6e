//! Reads one page from each of several partitions, at the list's consistency level.
//!
//! One replica of a partition sends records, and the others send digests. When skipping deleted keys (`skip.rs`), all
//! replicas get the same request.

use std::borrow::Cow;

use crate::coordinator::Coordinator;
use crate::coordinator::fetched::Fetched;
use crate::layout::ReplicaSet;
use crate::peers::calls::{CallOptions, PeerFailure};
use crate::reach::CallAnswer;
use crate::reach::Question;
use starling_peer::messages::{Answer, ListAsk, Part, Request};
use starling_protocol::listing::ListedPage;
use starling_protocol::operation::OperationError;
use starling_protocol::quorum::{Mergeable, Places, RepairMode, Want};
use starling_types::{Bucket, KeyRange, Level, Order, VnodeId};

/// The range and limits to read in each partition.
#[derive(Clone, Debug)]
pub(super) struct PageJob {
    pub bucket: Bucket,
    pub range: KeyRange,
    pub order: Order,
    pub level: Level,
    /// The part of each record that one replica sends. The others send digests.
    pub part: Part,
    pub max_records: u32,
    pub max_bytes: u32,
    pub terms: CallOptions,
}

/// The pages of a partition's replicas. They are compared key by key once there are enough.
#[derive(Debug, Default)]
struct Pages(Vec<ListedPage>);

impl Mergeable for Pages {
    fn merge_in(&mut self, other: &Self) {
        self.0.extend(other.0.iter().cloned());
    }

    fn digest(&self) -> u64 {
        0
    }

    fn is_full(&self) -> bool {
        let has_records = |page: &ListedPage| {
            page.records.is_empty() || page.records.iter().any(|record| record.found.is_some())
        };
        self.0.iter().any(has_records)
    }
}

impl Fetched for Pages {
    type Subject = PageJob;
    const IS_HEDGED: bool = false;

    fn request(job: &PageJob, vnode: VnodeId, want: Want, _hinted: bool) -> Question {
        let is_whole = want == Want::Full || job.part == Part::Heads;
        Request::List(Box::new(ListAsk {
            bucket: job.bucket.clone(),
            range: job.range.clone(),
            order: job.order,
            vnodes: vec![(vnode, if is_whole { job.part } else { Part::Digest })],
            max_records: job.max_records,
            max_bytes: job.max_bytes,
        }))
        .into()
    }

    fn parse(job: &PageJob, answer: CallAnswer) -> Result<Self, PeerFailure> {
        let CallAnswer::Other(Answer::Listed(pages)) = answer else {
            return Err(PeerFailure::WrongAnswer);
        };
        let page = pages.into_iter().next().unwrap_or_else(|| Ok(job.unread()));
        Ok(Self(vec![page.map_err(PeerFailure::Refused)?]))
    }
}

impl PageJob {
    /// An empty page, for a replica that scanned nothing because earlier partitions used up the limits.
    fn unread(&self) -> ListedPage {
        let rest = match self.order {
            Order::Ascending => self.range.start.clone(),
            Order::Descending => self.range.end.clone().unwrap_or_default(),
        };
        ListedPage { records: Vec::new(), rest: Some(rest) }
    }
}

impl Coordinator {
    /// Returns, for each replica set, the pages of a read quorum or an error. The partitions share the job's size
    /// limits, and earlier ones use them first. The result stops before the first partition with too few replicas up.
    ///
    /// # Errors
    /// The level does not fit, or too few replicas of the first partition are up.
    pub(super) async fn read_pages(
        &self,
        job: &PageJob,
        sets: Vec<ReplicaSet>,
    ) -> Result<Vec<Result<Vec<ListedPage>, OperationError>>, OperationError> {
        let mut readings = Vec::with_capacity(sets.len());
        for set in sets {
            job.level.for_read(set.n())?;
            let groups = self.read_quorums(&set, job.level);
            let supplied = Places::default();
            match self.plan_read(Cow::Owned(set), groups, RepairMode::Off, supplied) {
                Ok(plan) => readings.push(plan.of::<Pages>(job, None)),
                Err(error) if readings.is_empty() => return Err(error),
                Err(_) => break,
            }
        }
        self.read(&job.terms, &mut readings).await;
        let outcomes = readings.iter_mut().map(|reading| reading.take_outcome());
        Ok(outcomes.map(|found| Ok(found?.finished.merged.0)).collect())
    }
}
