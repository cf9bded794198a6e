//! Copies the nodes' log lines into the trace.

use std::fmt::{self, Write as _};

use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id};
use tracing::subscriber::{DefaultGuard, Interest};
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::layer::{Context, SubscriberExt};
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::{Layer, Registry};

use super::trace::Trace;

/// A `tracing` layer that writes each event to the trace, labelled with the node that logged it.
pub(crate) struct TraceLog {
    /// With `None`, events are discarded.
    trace: Option<Trace>,
}

/// The name in a node's span.
struct NodeName(String);

impl TraceLog {
    /// Captures this thread's log until the guard is dropped. Every run must call this, even without a trace: see
    /// [`Self::register_callsite`].
    pub(crate) fn install(trace: Option<Trace>) -> DefaultGuard {
        let layer = Self { trace };
        tracing::subscriber::set_default(Registry::default().with(layer))
    }
}

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for TraceLog {
    /// Makes `tracing` call `enabled` for each event, instead of caching the result per callsite. All threads share
    /// that cache, so a thread that logs nothing could otherwise silence the other threads.
    fn register_callsite(&self, _: &'static Metadata<'static>) -> Interest {
        Interest::sometimes()
    }

    fn enabled(&self, metadata: &Metadata<'_>, _: Context<'_, S>) -> bool {
        self.trace.is_some() && *metadata.level() <= Level::INFO
    }

    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, context: Context<'_, S>) {
        let mut fields = Fields::default();
        attributes.record(&mut fields);
        if let (Some(span), Some(name)) = (context.span(id), fields.name) {
            span.extensions_mut().insert(NodeName(name));
        }
    }

    fn on_event(&self, event: &Event<'_>, context: Context<'_, S>) {
        let Some(trace) = &self.trace else { return };
        let mut fields = Fields::default();
        event.record(&mut fields);
        let scope = context.event_scope(event).into_iter().flatten();
        let mut name = None;
        for span in scope {
            name = name.or(span.extensions().get::<NodeName>().map(|name| name.0.clone()));
        }
        let Fields { message, others, .. } = fields;
        trace.log(name.as_deref().unwrap_or("-"), &format!("{message}{others}"));
    }
}

#[derive(Default)]
struct Fields {
    name: Option<String>,
    message: String,
    others: String,
}

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        match field.name() {
            "name" => self.name = Some(format!("{value:?}").trim_matches('"').to_owned()),
            "message" => self.message = format!("{value:?}"),
            other => {
                write!(self.others, " {other}={value:?}").expect("in-memory write");
            }
        }
    }
}
