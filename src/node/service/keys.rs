//! Takes reads, writes and lists to the part of the node that serves their bucket: `exact` or `coordinator`.

use futures_util::future::join_all;
use smallvec::SmallVec;

use crate::Node;
use crate::operation::{Get, GetAnswer, List, ListAnswer, ListError, Write};
use starling_protocol::operation::{OperationError, WriteAnswer};
use starling_types::Bucket;

type Outcome<O> = Result<<O as KeyOperation>::Answer, <O as KeyOperation>::Error>;

/// An operation that both kinds of bucket serve.
pub(super) trait KeyOperation: Sized + Send {
    type Answer: Send;
    type Error: From<OperationError> + Send;

    /// A read fails if its bucket was closed meanwhile.
    const IS_READ: bool;

    fn bucket(&self) -> &Bucket;

    fn in_exact_bucket(self, node: &Node) -> impl Future<Output = Outcome<Self>> + Send;

    /// Does all operations of one request together.
    fn in_ordinary_buckets(
        all: Vec<Self>,
        node: &Node,
    ) -> impl Future<Output = Vec<Outcome<Self>>> + Send;
}

/// The kind that a bucket had when an operation began.
struct BucketChoice {
    bucket: Bucket,
    is_exact: bool,
}

impl Node {
    pub(super) async fn serve_one<O: KeyOperation>(&self, operations: Vec<O>) -> Outcome<O> {
        self.serve(operations).await.pop().expect("each operation has an outcome")
    }

    /// Does the operations of one request. The outcomes are in their order.
    pub(super) async fn serve<O: KeyOperation>(&self, operations: Vec<O>) -> Vec<Outcome<O>> {
        let mut choices: SmallVec<BucketChoice, 1> = SmallVec::with_capacity(operations.len());
        for bucket in operations.iter().map(O::bucket) {
            choices.push(BucketChoice { bucket: bucket.clone(), is_exact: self.exact.has(bucket) });
        }
        let mut outcomes = if choices.iter().any(|choice| choice.is_exact) {
            Box::pin(self.serve_mixed(operations, &choices)).await
        } else {
            O::in_ordinary_buckets(operations, self).await
        };
        for (outcome, choice) in outcomes.iter_mut().zip(&choices) {
            if let Err(error) = self.confirm(choice, O::IS_READ) {
                *outcome = Err(error.into());
            }
        }
        outcomes
    }

    async fn serve_mixed<O: KeyOperation>(
        &self,
        operations: Vec<O>,
        choices: &[BucketChoice],
    ) -> Vec<Outcome<O>> {
        let mut exact = Vec::new();
        let mut ordinary = Vec::new();
        for (operation, choice) in operations.into_iter().zip(choices) {
            if choice.is_exact {
                exact.push(operation.in_exact_bucket(self));
            } else {
                ordinary.push(operation);
            }
        }
        let ordinary = async {
            if ordinary.is_empty() {
                Vec::new()
            } else {
                Box::pin(O::in_ordinary_buckets(ordinary, self)).await
            }
        };
        let (exact, ordinary) = tokio::join!(biased; join_all(exact), ordinary);
        let mut exact = exact.into_iter();
        let mut ordinary = ordinary.into_iter();
        let next =
            |choice: &BucketChoice| if choice.is_exact { exact.next() } else { ordinary.next() };
        choices.iter().filter_map(next).collect()
    }

    /// Fails if a bucket has changed during an operation. Ordinary records are not the content of a bucket that has become
    /// exact.
    fn confirm(&self, choice: &BucketChoice, is_read: bool) -> Result<(), OperationError> {
        let BucketChoice { bucket, is_exact } = choice;
        if !is_exact && self.exact.has(bucket) {
            return Err(OperationError::NotReady(format!(
                "bucket {bucket} has just become exact; retry"
            )));
        }
        if is_read { self.layout.refuse_reads_of(bucket) } else { Ok(()) }
    }
}

impl KeyOperation for Get {
    type Answer = GetAnswer;
    type Error = OperationError;

    const IS_READ: bool = true;

    fn bucket(&self) -> &Bucket {
        &self.path.bucket
    }

    async fn in_exact_bucket(self, node: &Node) -> Outcome<Self> {
        node.exact.get(&self).await
    }

    async fn in_ordinary_buckets(all: Vec<Self>, node: &Node) -> Vec<Outcome<Self>> {
        node.coordinator.get_all(&all).await
    }
}

impl KeyOperation for Write {
    type Answer = WriteAnswer;
    type Error = OperationError;

    const IS_READ: bool = false;

    fn bucket(&self) -> &Bucket {
        &self.mutation.path.bucket
    }

    fn in_exact_bucket(self, node: &Node) -> impl Future<Output = Outcome<Self>> + Send {
        node.exact.write(self)
    }

    fn in_ordinary_buckets(
        all: Vec<Self>,
        node: &Node,
    ) -> impl Future<Output = Vec<Outcome<Self>>> + Send {
        node.coordinator.write_all(all)
    }
}

impl KeyOperation for List {
    type Answer = ListAnswer;
    type Error = ListError;

    const IS_READ: bool = true;

    fn bucket(&self) -> &Bucket {
        &self.selection.bucket
    }

    async fn in_exact_bucket(self, node: &Node) -> Outcome<Self> {
        node.exact.list(self).await
    }

    async fn in_ordinary_buckets(all: Vec<Self>, node: &Node) -> Vec<Outcome<Self>> {
        let mut pages = Vec::new();
        for list in all {
            if list.terms.freshness.fits_ordinary_list() {
                pages.push(node.coordinator.list(list).await);
            } else {
                pages.push(Err(only_in_exact_lists(list.bucket()).into()));
            }
        }
        pages
    }
}

pub(super) fn only_in_exact_lists(bucket: &Bucket) -> OperationError {
    OperationError::Level(format!(
        "a list takes a session or max_staleness only in an exact bucket, and bucket {bucket} is not exact; list it at quorum"
    ))
}
