//! A handler for a transport that is made before its node.

use crate::Node;
use bytes::Bytes;
use starling_peer::{Caller, Handler};
use starling_storage::BoxFuture;
use std::sync::{Arc, OnceLock, Weak};

/// Hands messages to a node that is made after its transport.
#[derive(Default)]
pub(super) struct LateHandler(pub(super) OnceLock<Weak<Node>>);

impl LateHandler {
    fn node(&self) -> Option<Arc<Node>> {
        self.0.get().and_then(Weak::upgrade)
    }
}

impl Handler for LateHandler {
    fn call(self: Arc<Self>, caller: Caller, request: Bytes) -> BoxFuture<'static, Bytes> {
        match self.node() {
            Some(node) => node.call(caller, request),
            None => Box::pin(std::future::pending()),
        }
    }

    fn receive(self: Arc<Self>, caller: &Caller, message: Bytes) {
        if let Some(node) = self.node() {
            node.receive(caller, message);
        }
    }
}
