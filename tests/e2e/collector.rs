//! A collector of traces: speaks OTLP over HTTP, and keeps the spans that it is sent.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::Router;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::routing::post;
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::common::v1::{AnyValue, KeyValue};
use opentelemetry_proto::tonic::trace::v1::Span;
use prost::Message;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

use crate::process::eventually;

/// A received span, with its own attributes and its node's.
#[derive(Clone, Debug)]
pub(crate) struct Received {
    pub span: Span,
    pub attributes: BTreeMap<String, String>,
}

type Spans = Arc<Mutex<Vec<Received>>>;

/// Stops serving when dropped.
#[derive(Debug)]
pub(crate) struct Collector {
    address: SocketAddr,
    spans: Spans,
    serving: JoinHandle<()>,
}

impl Collector {
    pub(crate) async fn start() -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a free port");
        let address = listener.local_addr().expect("bound");
        let spans = Spans::default();
        let router = Router::new().route("/v1/traces", post(take)).with_state(Arc::clone(&spans));
        let serving = tokio::spawn(async move {
            axum::serve(listener, router).await.expect("it serves until it is dropped");
        });
        Self { address, spans, serving }
    }

    /// The settings of a node that sends its traces here.
    pub(crate) fn settings(&self) -> String {
        format!("traces.endpoint = \"http://{}\"\n", self.address)
    }

    /// The spans of a trace so far, in the order of their beginnings.
    pub(crate) fn trace(&self, id: &str) -> Vec<Received> {
        let spans = self.spans.lock().unwrap_or_else(PoisonError::into_inner);
        let is_of_trace = |received: &&Received| hex(&received.span.trace_id) == id;
        let mut trace: Vec<Received> = spans.iter().filter(is_of_trace).cloned().collect();
        trace.sort_by_key(|received| received.span.start_time_unix_nano);
        trace
    }

    /// Waits until a trace satisfies `is_whole`.
    pub(crate) async fn wait(
        &self,
        id: &str,
        is_whole: impl Fn(&[Received]) -> bool,
    ) -> Vec<Received> {
        eventually("the trace is whole", Duration::from_secs(30), || async {
            is_whole(&self.trace(id))
        })
        .await;
        self.trace(id)
    }
}

impl Drop for Collector {
    fn drop(&mut self) {
        self.serving.abort();
    }
}

async fn take(
    State(spans): State<Spans>,
    body: Bytes,
) -> ([(axum::http::HeaderName, &'static str); 1], Vec<u8>) {
    let request = ExportTraceServiceRequest::decode(body).expect("OTLP");
    let mut spans = spans.lock().unwrap_or_else(PoisonError::into_inner);
    for from in request.resource_spans {
        let resource = from.resource.map(|resource| resource.attributes).unwrap_or_default();
        for span in from.scope_spans.into_iter().flat_map(|scope| scope.spans) {
            let attributes = resource.iter().chain(&span.attributes).map(text_of).collect();
            spans.push(Received { span, attributes });
        }
    }
    // In protobuf, a response without fields is encoded as zero bytes.
    ([(CONTENT_TYPE, "application/x-protobuf")], Vec::new())
}

fn text_of(attribute: &KeyValue) -> (String, String) {
    let value = match &attribute.value {
        Some(AnyValue { value: Some(Value::StringValue(text)) }) => text.clone(),
        Some(AnyValue { value: Some(Value::IntValue(number)) }) => number.to_string(),
        other => format!("{other:?}"),
    };
    (attribute.key.clone(), value)
}

/// Encodes bytes as lower-case hex, as in trace headers.
pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
