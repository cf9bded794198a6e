//! A client's concurrent edits of a document, and its conditional writes.

use futures_util::future::join_all;
use rand::RngExt as _;
use reqwest::Method;
use serde_json::Value;

use super::{Client, OpenWrite};
use crate::history::{Item, Kind, Operation};
use crate::nodes::{Request, Response};

/// The share of these writes whose first acknowledgement the client ignores, so that it gets a replayed response.
const REPEATED: f64 = 0.2;

/// An ETag or a context from a write's response.
pub(crate) struct HeldToken {
    /// The header that makes the token a condition.
    pub header: &'static str,
    pub token: String,
    /// The value that the response has shown.
    pub seen: String,
}

impl Client<'_> {
    /// Sends edits of one key at the same time. Returns the responses of those that were acknowledged.
    pub(crate) async fn edit_at_once(&mut self, key: &str, edits: &[Value]) -> Vec<Response> {
        let mut writes = Vec::new();
        for edit in edits {
            // Each edit pauses, to keep to the planned rate.
            writes.extend(self.begin_document_write(key, Method::POST, Some(edit)).await);
        }
        let sending = writes.into_iter().map(|mut write| {
            let mut twin = Client::new(self.run, self.workload, self.number, self.random.random());
            let repeats = self.random.random_bool(REPEATED);
            write.operation.begun_us = self.run.now_us();
            async move { twin.deliver(write, repeats).await }
        });
        join_all(sending).await.into_iter().flatten().collect()
    }

    /// Sends a PUT, a DELETE or an edit with a token as its condition. Returns the response if it was acknowledged.
    pub(crate) async fn write_if(
        &mut self,
        key: &str,
        (method, body): (Method, Option<Value>),
        held: HeldToken,
    ) -> Option<Response> {
        let mut write = self.begin_document_write(key, method, body.as_ref()).await?;
        write.request = write.request.header(held.header, held.token);
        write.operation.items[0].replaces = vec![held.seen];
        let repeats = self.random.random_bool(REPEATED);
        self.deliver(write, repeats).await
    }

    async fn begin_document_write(
        &mut self,
        key: &str,
        method: Method,
        body: Option<&Value>,
    ) -> Option<OpenWrite> {
        let request = Request::new(method, self.run.path("kv", self.workload, key));
        let request = body.into_iter().fold(request, Request::json);
        let values = Vec::from_iter(body.map(Value::to_string));
        let items = vec![Item { key: key.into(), values, ..Item::default() }];
        let operation = Operation { items, ..self.begin(Kind::Write).await? };
        Some(OpenWrite { request, operation })
    }
}
