//! A route: a path with its methods, their access requirements and their handlers.

use http::Method;

use super::access::Need;
use super::app::{App, Call};
use super::body::RequestBody;
use crate::message::answer::Answer;
use crate::message::error::Failure;
use crate::message::target::KeyForm;
use starling_node::operation::BoxFuture;

/// Answers the requests of some methods to a path.
pub(crate) type Handler = for<'r, 'a> fn(
    &'r App,
    &'r mut Call<'a>,
    &'r mut RequestBody<'a>,
) -> BoxFuture<'r, Result<Answer, Failure>>;

/// Methods of a path, with their access requirement and their handler.
pub(crate) type Operation = (&'static [Method], Need, Handler);

/// The category of a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RouteKind {
    /// Values by their keys.
    Keys,
    /// Many keys in one request.
    Batch,
    /// The keys of a bucket.
    Lists,
    /// The keys that an index finds.
    Queries,
    /// The changes of a bucket.
    Changes,
    /// The replicas of a key.
    Explain,
    /// Properties of buckets.
    Buckets,
    /// The cluster, its ring and its transitions.
    Cluster,
    /// Anti-entropy.
    Repair,
    /// Requests from other sites. They bypass admission control: each puller sends one at a time, and a busy site must
    /// still replicate its writes.
    Replication,
    /// Access control.
    Access,
    /// Monitoring. These requests are served even under overload: if a monitor mistook a busy node for a dead one, the
    /// other nodes would get more load.
    Operations,
    /// The API's documentation, and the web UI.
    Documents,
}

impl RouteKind {
    /// Whether its requests read or write keys.
    pub(crate) const fn is_for_data(self) -> bool {
        matches!(self, Self::Keys | Self::Batch | Self::Lists | Self::Queries | Self::Changes)
    }
}

#[derive(Debug)]
pub struct Route {
    /// The path, as OpenAPI writes it.
    pub template: &'static str,
    pub(crate) kind: RouteKind,
    /// The length of the template up to its first parameter.
    fixed_bytes: usize,
    /// The encoding of the key in the rest of the path; `None` if the path has no key.
    pub(crate) key_form: Option<KeyForm>,
    operations: &'static [Operation],
}

pub(crate) const fn route(
    template: &'static str,
    kind: RouteKind,
    operations: &'static [Operation],
) -> Route {
    let mut fixed_bytes = 0;
    while fixed_bytes < template.len() && template.as_bytes()[fixed_bytes] != b'{' {
        fixed_bytes += 1;
    }
    Route { template, kind, fixed_bytes, key_form: None, operations }
}

pub(crate) const fn with_key(form: KeyForm, route: Route) -> Route {
    Route { key_form: Some(form), ..route }
}

impl Route {
    /// The methods that the path takes.
    pub fn methods(&self) -> impl Iterator<Item = &'static Method> {
        self.operations.iter().flat_map(|(methods, ..)| *methods)
    }

    /// A method's access requirement; `None` if the method is not allowed.
    pub fn need(&self, method: &Method) -> Option<Need> {
        let found = self.operations.iter().find(|(methods, ..)| methods.contains(method));
        found.map(|(_, need, _)| *need)
    }

    /// A method's handler; `None` if the method is not allowed.
    pub(crate) fn handler(&self, method: &Method) -> Option<Handler> {
        let found = self.operations.iter().find(|(methods, ..)| methods.contains(method));
        found.map(|(.., handler)| *handler)
    }

    /// The part of `path` after the template's fixed prefix.
    pub(crate) fn rest_of<'a>(&self, path: &'a str) -> &'a str {
        path.get(self.fixed_bytes..).unwrap_or_default()
    }

    pub(crate) fn fixed(&self) -> &'static str {
        &self.template[..self.fixed_bytes]
    }

    /// The route's patterns in axum's syntax.
    pub(crate) fn patterns(&self) -> Vec<String> {
        let fixed = self.fixed();
        match self.key_form {
            // axum's wildcard needs at least one character. Also route the bare prefix, such as `/v1/kv/`, so that it
            // gets a more specific error than `no-such-route`.
            Some(_) => vec![fixed.to_owned(), format!("{fixed}{{*key}}")],
            None => vec![self.template.to_owned()],
        }
    }
}
