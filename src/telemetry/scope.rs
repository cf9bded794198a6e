//! The client request that a task is working for. Each log line names the request, and calls to peers continue its
//! trace.
//!
//! A scope follows the work: into the tasks that a node spawns for the request, and to other nodes in the envelope of
//! each message. So the code in between need not pass it along. On the coordinator, the scope also collects timings for
//! the log of slow requests. Work that several requests share has a scope of its own, which names all of them.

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
    requests: Requests,
    /// The parent of new spans; `None` if the request is not traced.
    branch: Option<Arc<Branch>>,
    /// Collects the durations of steps, if set.
    timeline: Option<Arc<Timeline>>,
}

#[derive(Clone, Debug, Default)]
enum Requests {
    #[default]
    None,
    One(RequestId),
    Several(Arc<[RequestId]>),
}

impl Scope {
    /// Creates a scope for a request, with `span` as the parent of new spans.
    pub fn new(request_id: Option<RequestId>, span: Option<&Span>) -> Self {
        let requests = request_id.map_or(Requests::None, Requests::One);
        Self { requests, branch: span.map(|span| Arc::new(span.branch())), timeline: None }
    }

    /// Creates a scope for work that the requests of these scopes share. Its steps count for each of them. It is not
    /// traced.
    pub fn shared<'a>(scopes: impl Iterator<Item = &'a Self>) -> Self {
        let mut ids = Vec::with_capacity(scopes.size_hint().0);
        let mut timeline = None;
        for scope in scopes {
            ids.extend_from_slice(scope.request_ids());
            if let Some(own) = &scope.timeline {
                own.include(timeline.get_or_insert_with(Arc::default));
            }
        }
        Self { timeline, ..Self::default() }.of_requests(ids)
    }

    /// Names other requests.
    #[must_use]
    pub fn of_requests(self, mut ids: Vec<RequestId>) -> Self {
        ids.dedup();
        Self { requests: Requests::Several(ids.into()), ..self }
    }

    /// Names another request.
    #[must_use]
    pub fn of_request(self, id: RequestId) -> Self {
        Self { requests: Requests::One(id), ..self }
    }

    pub fn is_traced(&self) -> bool {
        self.branch.is_some()
    }

    /// Collects the durations of the request's steps in `timeline`.
    #[must_use]
    pub fn timed_by(self, timeline: Option<Arc<Timeline>>) -> Self {
        Self { timeline, ..self }
    }

    /// Times a step of the current task's request, until the result is dropped. `peer` is `None` for a local step.
    #[must_use]
    pub fn begin_step(name: &'static str, peer: Option<&NodeId>) -> Option<RunningStep> {
        PRESENT.try_with(|scope| scope.step(name, peer)).ok().flatten()
    }

    /// Like [`Self::begin_step`], in this scope.
    #[must_use]
    pub fn step(&self, name: &'static str, peer: Option<&NodeId>) -> Option<RunningStep> {
        Some(self.timeline.as_ref()?.begin(name, peer))
    }

    /// The scope of the current task. Empty if the task is not working for a request.
    pub fn present() -> Self {
        PRESENT.try_with(Self::clone).unwrap_or_default()
    }

    /// Does work in this scope.
    pub fn run<F: Future>(self, work: F) -> TaskLocalFuture<Self, F> {
        PRESENT.scope(self, work)
    }

    /// Like [`Self::run`], for work that does not wait.
    pub fn enter<T>(self, work: impl FnOnce() -> T) -> T {
        PRESENT.sync_scope(self, work)
    }

    /// Begins a span for a part of the present task's work; `None` if its request is not traced.
    pub fn begin_span(begin: impl FnOnce(&Branch) -> Span) -> Option<Span> {
        PRESENT.try_with(|scope| scope.branch.as_deref().map(begin)).ok().flatten()
    }

    pub(super) fn request_ids(&self) -> &[RequestId] {
        match &self.requests {
            Requests::None => &[],
            Requests::One(id) => std::slice::from_ref(id),
            Requests::Several(ids) => ids,
        }
    }
}
