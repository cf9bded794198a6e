//! The client's request that a task works for. Each log line names it, and calls to peers go on with its trace.
//!
//! A scope goes with the work: to the tasks that a node begins for a request, and to other nodes in the envelope of
//! each message. So what lies between those places need not know of it. On the node that the client called,
//! the scope also collects the times for the log of slow requests.

use std::sync::Arc;

use tokio::task::futures::TaskLocalFuture;

use super::timeline::{RunningStep, Timeline};
use super::traces::{Branch, Span};
use starling_types::{NodeId, RequestId};

tokio::task_local! {
    static PRESENT: Scope;
}

/// See the module.
#[derive(Clone, Debug, Default)]
pub struct Scope {
    request_id: Option<RequestId>,
    /// Where later spans belong; `None`: the request is not traced.
    branch: Option<Arc<Branch>>,
    /// Where the times of steps are collected; `None`: nowhere.
    timeline: Option<Arc<Timeline>>,
}

impl Scope {
    /// Work for a request, and a part of this span.
    pub fn new(request_id: Option<RequestId>, span: Option<&Span>) -> Self {
        Self { request_id, branch: span.map(|span| Arc::new(span.branch())), timeline: None }
    }

    /// Collects the times of the request's steps there.
    #[must_use]
    pub fn timed_by(self, timeline: Option<Arc<Timeline>>) -> Self {
        Self { timeline, ..self }
    }

    /// Times a step of the present task's request, until the result is dropped. Without `peer`, this node does it.
    #[must_use]
    pub fn begin_step(name: &'static str, peer: Option<&NodeId>) -> Option<RunningStep> {
        PRESENT.try_with(|scope| Some(scope.timeline.as_ref()?.begin(name, peer))).ok().flatten()
    }

    /// That of the present task. Empty where it works for no request.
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
