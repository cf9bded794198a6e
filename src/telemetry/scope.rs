//! The client request that a task is working for. Each log line names the request, and calls to peers continue its
//! trace.
//!
//! A scope follows the work: into the tasks that a node spawns for the request, and to other nodes in the envelope of
//! each message. So the code in between need not pass it along. On the coordinator, the scope also collects timings for
//! the log of slow requests.

use std::sync::Arc;

use tokio::task::futures::TaskLocalFuture;

use super::timeline::{RunningStep, Timeline};
use super::traces::{Branch, Span};
use starling_types::{NodeId, RequestId};

tokio::task_local! {
    static PRESENT: Scope;
}

#[derive(Clone, Debug, Default)]
pub struct Scope {
    request_id: Option<RequestId>,
    /// The parent of new spans; `None` if the request is not traced.
    branch: Option<Arc<Branch>>,
    /// Collects the durations of steps, if set.
    timeline: Option<Arc<Timeline>>,
}

impl Scope {
    /// Creates a scope for a request, with `span` as the parent of new spans.
    pub fn new(request_id: Option<RequestId>, span: Option<&Span>) -> Self {
        Self { request_id, branch: span.map(|span| Arc::new(span.branch())), timeline: None }
    }

    /// Collects the durations of the request's steps in `timeline`.
    #[must_use]
    pub fn timed_by(self, timeline: Option<Arc<Timeline>>) -> Self {
        Self { timeline, ..self }
    }

    /// Times a step of the current task's request, until the result is dropped. `peer` is `None` for a local step.
    #[must_use]
    pub fn begin_step(name: &'static str, peer: Option<&NodeId>) -> Option<RunningStep> {
        PRESENT.try_with(|scope| Some(scope.timeline.as_ref()?.begin(name, peer))).ok().flatten()
    }

    /// The scope of the current task. Empty if the task is not working for a request.
    pub fn present() -> Self {
        PRESENT.try_with(Self::clone).unwrap_or_default()
    }

    /// Does work in this scope.
    pub fn run<F: Future>(self, work: F) -> TaskLocalFuture<Self, F> {
        PRESENT.scope(self, work)
    }

    /// Begins a span for a part of the present task's work; `None` if its request is not traced.
    pub fn begin_span(begin: impl FnOnce(&Branch) -> Span) -> Option<Span> {
        PRESENT.try_with(|scope| scope.branch.as_deref().map(begin)).ok().flatten()
    }

    /// The request that the present task works for.
    pub(super) fn request_id() -> Option<RequestId> {
        PRESENT.try_with(|scope| scope.request_id.clone()).ok().flatten()
    }
}
