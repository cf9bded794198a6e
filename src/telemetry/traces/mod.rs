//! Traces of requests, for a collector that speaks OTLP.
//!
//! A trace is a tree of spans: the client's request, each call to a peer, the peer's handling of the call, and each
//! commit to a disk. A node without a [`Tracer`] neither creates nor propagates spans. Finished spans are queued and
//! sent by a separate task (`outbox.rs`), so a slow or absent collector loses spans but never delays requests.

mod collector;
mod outbox;

use std::borrow::Cow;
use std::num::{NonZeroU64, NonZeroU128};
use std::sync::Arc;

use opentelemetry::propagation::{Extractor, TextMapPropagator};
use opentelemetry::trace::{
    Span as _, SpanBuilder, SpanContext, SpanId, SpanKind, Status, TraceContextExt, TraceFlags,
    TraceId, TraceState, Tracer as _, TracerProvider,
};
use opentelemetry::{Context, KeyValue, Value};
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::{Sampler, SdkTracer, SdkTracerProvider};
use opentelemetry_sdk::{Resource, trace};

pub use self::outbox::{Outbox, OutboxError};
use starling_config::TraceSettings;
use starling_types::{NodeId, RequestId, TraceParent};

/// Creates the spans of a node. Clones share the same tracer.
#[derive(Clone, Debug)]
pub struct Tracer {
    sdk: SdkTracer,
    node: Arc<str>,
}

/// A span under way. It ends when it is dropped.
#[derive(Debug)]
pub struct Span(Box<Recording>);

#[derive(Debug)]
struct Recording {
    sdk: trace::Span,
    tracer: Tracer,
}

/// A handle for creating the children of a span.
#[derive(Debug)]
pub struct Branch {
    parent: SpanContext,
    tracer: Tracer,
}

/// The span that `traceparent` and `tracestate` name; an empty context if they name none.
pub fn parent_in(headers: &dyn Extractor) -> Context {
    TraceContextPropagator::new().extract_with_context(&Context::new(), headers)
}

impl Tracer {
    fn new(settings: &TraceSettings, resource: Resource, node: &NodeId, outbox: &Outbox) -> Self {
        let share = Sampler::TraceIdRatioBased(settings.share);
        let provider = SdkTracerProvider::builder()
            .with_sampler(Sampler::ParentBased(Box::new(share)))
            .with_resource(resource)
            .with_span_processor(outbox.entrance())
            .build();
        Self { sdk: provider.tracer("starling"), node: node.as_str().into() }
    }

    /// Begins the span of a client's request. Returns `None` if the request is not sampled. Sampling follows the
    /// `traceparent` header if there is one, and otherwise the configured share.
    pub fn begin_request(&self, name: &'static str, headers: &dyn Extractor) -> Option<Span> {
        let parent = parent_in(headers);
        let builder = SpanBuilder::from_name(name).with_kind(SpanKind::Server);
        let sdk = self.sdk.build_with_context(builder, &parent);
        sdk.is_recording().then(|| self.recording(sdk))
    }

    /// Begins the span for handling a peer's request.
    pub fn begin_answer(&self, message: &'static str, parent: TraceParent) -> Span {
        let trace = TraceId::from(parent.trace.get());
        let span = SpanId::from(parent.span.get());
        let parent = SpanContext::new(trace, span, TraceFlags::SAMPLED, true, TraceState::NONE);
        let parent = Context::new().with_remote_span_context(parent);
        self.begin(SpanBuilder::from_name(message).with_kind(SpanKind::Server), &parent)
    }

    fn begin(&self, builder: SpanBuilder, parent: &Context) -> Span {
        self.recording(self.sdk.build_with_context(builder, parent))
    }

    fn recording(&self, sdk: trace::Span) -> Span {
        let mut span = Span(Box::new(Recording { sdk, tracer: self.clone() }));
        span.note("starling.node", Arc::clone(&self.node));
        span
    }
}

impl Branch {
    /// Begins the span of a call to a peer.
    pub fn call(&self, message: &'static str, peer: &NodeId) -> Span {
        let mut span = self.begin(format!("call {message}").into(), SpanKind::Client);
        span.note("starling.peer", peer.to_string());
        span
    }

    /// Begins the span of a part of this node's own work.
    pub fn part(&self, name: &'static str) -> Span {
        self.begin(name.into(), SpanKind::Internal)
    }

    fn begin(&self, name: Cow<'static, str>, kind: SpanKind) -> Span {
        let parent = Context::new().with_remote_span_context(self.parent.clone());
        self.tracer.begin(SpanBuilder::from_name(name).with_kind(kind), &parent)
    }
}

impl Span {
    pub fn rename(&mut self, name: String) {
        self.0.sdk.update_name(name);
    }

    /// Adds an attribute.
    pub fn note(&mut self, name: &'static str, value: impl Into<Value>) {
        self.0.sdk.set_attribute(KeyValue::new(name, value));
    }

    /// Adds the id of the client's request.
    pub fn note_request(&mut self, request_id: &RequestId) {
        self.note("starling.request_id", request_id.to_string());
    }

    /// Marks the span as failed.
    pub fn fail(&mut self, why: &'static str) {
        self.note("error.type", why);
        self.0.sdk.set_status(Status::error(why));
    }

    /// The span's id, with which a peer continues the trace.
    pub fn parent(&self) -> Option<TraceParent> {
        let context = self.0.sdk.span_context();
        let trace = u128::from_be_bytes(context.trace_id().to_bytes());
        let span = u64::from_be_bytes(context.span_id().to_bytes());
        Some(TraceParent { trace: NonZeroU128::new(trace)?, span: NonZeroU64::new(span)? })
    }

    pub(super) fn branch(&self) -> Branch {
        let Recording { sdk, tracer } = &*self.0;
        Branch { parent: sdk.span_context().clone(), tracer: tracer.clone() }
    }
}

#[cfg(test)]
mod tests;
