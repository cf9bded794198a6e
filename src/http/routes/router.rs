//! The only table of routes: each path with its methods, access requirements and handlers. axum's router is built from
//! it, and the description in `openapi` is tested against it.
//!
//! Each route is one service for all of its methods. axum's method routing is avoided because it reformats `Allow`, and
//! adds a length to HEAD responses that have none.
//!
//! Handlers read the raw path (`Call::rest`), because a key can be any bytes, and axum's captures must be UTF-8.

use std::convert::Infallible;

use axum::Router;
use axum::extract::Request;
use axum::response::Response;
use http::Method;
use tower::Service;

use super::{
    batch, buckets, certificates, changes, checkpoints, cluster, kv, listing, openapi, ops, sites,
    tokens, ui,
};
use crate::message::target::KeyForm;
use crate::request::access::Need;
pub use crate::request::route::Route;
use crate::request::route::{Operation, RouteKind, route, with_key};
use starling_types::Right;

const READ: &[Method] = &[Method::GET, Method::HEAD];
const PUT: &[Method] = &[Method::PUT];
const DELETE: &[Method] = &[Method::DELETE];
const PATCH: &[Method] = &[Method::PATCH];
const CHANGE: &[Method] = &[Method::PUT, Method::DELETE];
const READ_OR_CHANGE: &[Method] = &[Method::GET, Method::HEAD, Method::PUT, Method::DELETE];
const POST: &[Method] = &[Method::POST];
const READ_OR_POST: &[Method] = &[Method::GET, Method::HEAD, Method::POST];

const TO_READ: Need = Need::Right(Right::Read);
const TO_WRITE: Need = Need::Right(Right::Write);
const TO_REPLICATE: Need = Need::Right(Right::Replicate);
const TO_RULE: Need = Need::Right(Right::Admin);

const KEY: &[Operation] = &[
    (READ, TO_READ, |app, call, body| Box::pin(kv::get(app, call, body))),
    (PUT, TO_WRITE, |app, call, body| Box::pin(kv::put(app, call, body))),
    (DELETE, TO_WRITE, |app, call, _| Box::pin(kv::delete(app, call))),
    (PATCH, TO_WRITE, |app, call, body| Box::pin(kv::touch(app, call, body))),
    (POST, TO_WRITE, |app, call, body| Box::pin(kv::edit(app, call, body))),
];
const BUCKET: &[Operation] = &[
    (READ, Need::Known, |app, call, _| Box::pin(buckets::show(app, call, call.rest()))),
    (CHANGE, TO_RULE, |app, call, body| Box::pin(buckets::change(app, call, body))),
    (PATCH, TO_RULE, |app, call, body| Box::pin(buckets::patch(app, call, body))),
];
const CLUSTER: &[Operation] = &[
    (READ, Need::Known, |app, call, _| Box::pin(cluster::show(app, call))),
    (PATCH, TO_RULE, |app, call, body| Box::pin(cluster::patch(app, call, body))),
];
const EXPLAIN: &[Operation] =
    &[(READ, TO_READ, |app, call, _| Box::pin(cluster::explain(app, call)))];
const REPAIR: &[Operation] = &[
    (READ, Need::Known, |app, call, _| Box::pin(cluster::repair(app, call))),
    (POST, TO_RULE, |app, call, _| Box::pin(cluster::begin_repair(app, call))),
];
const LOG: &[Operation] = &[
    (READ, Need::Known, |app, call, _| Box::pin(ops::log(app, call))),
    (CHANGE, TO_RULE, |app, call, body| Box::pin(ops::change_log(app, call, body))),
];
const TOKENS: &[Operation] = &[
    (READ, Need::AdminAlways, |app, call, _| Box::pin(tokens::list(app, call))),
    (POST, Need::AdminAlways, |app, call, body| Box::pin(tokens::create(app, call, body))),
];
const SITE: &[Operation] = &[
    (PUT, TO_RULE, |app, call, body| Box::pin(sites::put(app, call, body))),
    (DELETE, TO_RULE, |app, call, _| Box::pin(sites::remove(app, call))),
];

/// All routes.
pub static ROUTES: [Route; 48] = [
    with_key(KeyForm::Raw, route("/v1/kv/{bucket}/{key}", RouteKind::Keys, KEY)),
    with_key(KeyForm::Base64, route("/v1/kv64/{bucket}/{key}", RouteKind::Keys, KEY)),
    route(
        "/v1/batch",
        RouteKind::Batch,
        &[(POST, Need::OfOperations, |app, call, body| Box::pin(batch::run(app, call, body)))],
    ),
    route(
        "/v1/keys/{bucket}",
        RouteKind::Lists,
        &[(READ, TO_READ, |app, call, _| Box::pin(listing::list(app, call)))],
    ),
    route(
        "/v1/index/{bucket}/{name}",
        RouteKind::Queries,
        &[(READ, TO_READ, |app, call, _| Box::pin(listing::find(app, call)))],
    ),
    route(
        "/v1/changes/{bucket}",
        RouteKind::Changes,
        &[(READ_OR_POST, TO_READ, |app, call, body| Box::pin(changes::follow(app, call, body)))],
    ),
    with_key(KeyForm::Raw, route("/v1/explain/{bucket}/{key}", RouteKind::Explain, EXPLAIN)),
    with_key(KeyForm::Base64, route("/v1/explain64/{bucket}/{key}", RouteKind::Explain, EXPLAIN)),
    route(
        "/v1/buckets",
        RouteKind::Buckets,
        &[(READ, Need::Known, |app, call, _| Box::pin(buckets::list(app, call)))],
    ),
    route("/v1/buckets/{bucket}", RouteKind::Buckets, BUCKET),
    route(
        "/v1/buckets/{bucket}/drop",
        RouteKind::Buckets,
        &[(POST, TO_RULE, |app, call, _| Box::pin(buckets::drop_bucket(app, call)))],
    ),
    route("/v1/cluster", RouteKind::Cluster, CLUSTER),
    route(
        "/v1/cluster/ring",
        RouteKind::Cluster,
        &[(READ, Need::Known, |app, call, _| Box::pin(cluster::ring(app, call)))],
    ),
    route(
        "/v1/cluster/plan",
        RouteKind::Cluster,
        &[(POST, TO_RULE, |app, call, body| Box::pin(cluster::plan(app, call, body)))],
    ),
    route(
        "/v1/cluster/apply",
        RouteKind::Cluster,
        &[(POST, TO_RULE, |app, call, body| Box::pin(cluster::apply(app, call, body)))],
    ),
    route(
        "/v1/cluster/abort",
        RouteKind::Cluster,
        &[(POST, TO_RULE, |app, call, _| Box::pin(cluster::abort(app, call)))],
    ),
    route(
        "/v1/cluster/recover",
        RouteKind::Cluster,
        &[(POST, TO_RULE, |app, call, body| Box::pin(cluster::recover(app, call, body)))],
    ),
    route(
        "/v1/cluster/upgrade",
        RouteKind::Cluster,
        &[(POST, TO_RULE, |app, call, _| Box::pin(cluster::upgrade(app, call)))],
    ),
    route("/v1/repair", RouteKind::Repair, REPAIR),
    route(
        "/v1/tasks",
        RouteKind::Cluster,
        &[(READ, Need::Known, |app, call, _| Box::pin(cluster::tasks(app, call)))],
    ),
    route(
        "/v1/alarms",
        RouteKind::Cluster,
        &[(DELETE, TO_RULE, |app, call, _| Box::pin(ops::acknowledge(app, call)))],
    ),
    route(
        "/v1/top",
        RouteKind::Cluster,
        &[(READ, TO_RULE, |app, call, _| Box::pin(ops::top(app, call)))],
    ),
    route("/v1/log", RouteKind::Cluster, LOG),
    route(
        "/v1/holds/{id}",
        RouteKind::Cluster,
        &[(READ_OR_CHANGE, TO_RULE, |app, call, _| Box::pin(checkpoints::hold(app, call)))],
    ),
    route(
        "/v1/checkpoints/{id}",
        RouteKind::Cluster,
        &[(READ_OR_CHANGE, TO_RULE, |app, call, _| Box::pin(checkpoints::checkpoint(app, call)))],
    ),
    route(
        "/v1/checkpoints/{id}/{file}",
        RouteKind::Cluster,
        &[(READ, TO_RULE, |app, call, _| Box::pin(checkpoints::file(app, call)))],
    ),
    route(
        "/v1/backups",
        RouteKind::Cluster,
        &[(POST, TO_RULE, |app, call, _| Box::pin(checkpoints::note_backup(app, call)))],
    ),
    route(
        "/v1/histories",
        RouteKind::Cluster,
        &[
            (POST, TO_RULE, |app, call, body| {
                Box::pin(checkpoints::note_histories(app, call, body))
            }),
            (DELETE, TO_RULE, |app, call, _| Box::pin(checkpoints::forget_histories(app, call))),
        ],
    ),
    route(
        "/v1/sites",
        RouteKind::Cluster,
        &[(READ, Need::Known, |app, call, _| Box::pin(sites::list(app, call)))],
    ),
    route(
        "/v1/cluster/rejoin",
        RouteKind::Cluster,
        &[(POST, TO_RULE, |app, call, _| Box::pin(sites::rejoin(app, call)))],
    ),
    route("/v1/sites/{name}", RouteKind::Cluster, SITE),
    route(
        "/v1/sites/{name}/copy",
        RouteKind::Cluster,
        &[(POST, TO_RULE, |app, call, _| Box::pin(sites::copy(app, call)))],
    ),
    route(
        "/v1/replication/{bucket}",
        RouteKind::Replication,
        &[(POST, TO_REPLICATE, |app, call, body| Box::pin(sites::replicate(app, call, body)))],
    ),
    route("/v1/tokens", RouteKind::Access, TOKENS),
    route(
        "/v1/tokens/{id}",
        RouteKind::Access,
        &[
            (DELETE, Need::AdminAlways, |app, call, _| Box::pin(tokens::revoke(app, call))),
            (PATCH, Need::AdminAlways, |app, call, body| Box::pin(tokens::patch(app, call, body))),
        ],
    ),
    route(
        "/healthz",
        RouteKind::Operations,
        &[(READ, Need::Nothing, |_, call, _| Box::pin(ops::health(call)))],
    ),
    route(
        "/v1/invitations",
        RouteKind::Cluster,
        &[(POST, Need::AdminAlways, |app, call, body| {
            Box::pin(certificates::invite(app, call, body))
        })],
    ),
    route(
        "/v1/invitations/{id}",
        RouteKind::Cluster,
        &[(POST, Need::Nothing, |app, call, body| Box::pin(certificates::redeem(app, call, body)))],
    ),
    route(
        "/v1/certificates",
        RouteKind::Cluster,
        &[(READ, Need::Known, |app, call, _| Box::pin(certificates::revoked(app, call)))],
    ),
    route(
        "/v1/certificates/{serial}",
        RouteKind::Cluster,
        &[(DELETE, Need::AdminAlways, |app, call, _| Box::pin(certificates::revoke(app, call)))],
    ),
    route(
        "/readyz",
        RouteKind::Operations,
        &[(READ, Need::Nothing, |app, call, _| Box::pin(ops::readiness(app, call)))],
    ),
    route(
        "/metrics",
        RouteKind::Operations,
        &[(READ, Need::Known, |app, call, _| Box::pin(ops::metrics(app, call)))],
    ),
    route(
        "/",
        RouteKind::Documents,
        &[(READ, Need::Nothing, |_, call, _| Box::pin(ui::index(call)))],
    ),
    route(
        "/ui",
        RouteKind::Documents,
        &[(READ, Need::Nothing, |_, call, _| Box::pin(ui::page(call)))],
    ),
    route(
        "/ui/",
        RouteKind::Documents,
        &[(READ, Need::Nothing, |_, call, _| Box::pin(ui::with_slash(call)))],
    ),
    route(
        "/ui/{file}",
        RouteKind::Documents,
        &[(READ, Need::Nothing, |_, call, _| Box::pin(ui::file(call)))],
    ),
    route(
        "/openapi.json",
        RouteKind::Documents,
        &[(READ, Need::Nothing, |_, call, _| Box::pin(openapi::document(call)))],
    ),
    route(
        "/errors/{code}",
        RouteKind::Documents,
        &[(READ, Need::Nothing, |_, call, _| Box::pin(ops::error_page(call, call.rest())))],
    ),
];

/// Builds the router. Calls `serve(Some(route))` to make each route's service, and `serve(None)` for the service of
/// unknown paths.
pub(crate) fn build<S>(serve: impl Fn(Option<&'static Route>) -> S) -> Router
where
    S: Service<Request, Response = Response, Error = Infallible> + Clone + Send + Sync + 'static,
    S::Future: Send + 'static,
{
    let mut router = Router::new().fallback_service(serve(None));
    for route in &ROUTES {
        for pattern in route.patterns() {
            router = router.route_service(&pattern, serve(Some(route)));
        }
    }
    router
}

/// Finds the route of a key path without the router.
pub(crate) fn find_key(path: &str) -> Option<&'static Route> {
    ROUTES.iter().find(|route| route.kind == RouteKind::Keys && path.starts_with(route.fixed()))
}

/// Checks for a monitoring path without the router.
pub(crate) fn is_for_operations(path: &str) -> bool {
    ROUTES.iter().any(|route| route.kind == RouteKind::Operations && path == route.template)
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use axum::body::Body;
    use futures_util::FutureExt;
    use tower::service_fn;

    use super::*;

    /// The route that a request matched.
    #[derive(Clone)]
    struct Led(Option<&'static Route>);

    /// The route of a path, and what follows its fixed part.
    fn found(path: &'static str) -> Option<(&'static str, &'static str)> {
        let mut router = build(|route| {
            service_fn(move |_: Request| {
                let mut answer = Response::new(Body::empty());
                answer.extensions_mut().insert(Led(route));
                ready(Ok(answer))
            })
        });
        let request = Request::builder().uri(path).body(Body::empty()).expect("a target");
        let answer = router.call(request).now_or_never().expect("at once").expect("infallible");
        let Led(route) = answer.extensions().get().expect("every request is led somewhere");
        let is_key = route.is_some_and(|route| route.kind == RouteKind::Keys);
        assert_eq!(find_key(path).is_some(), is_key, "{path}");
        let is_for_operations = route.is_some_and(|route| route.kind == RouteKind::Operations);
        assert_eq!(super::is_for_operations(path), is_for_operations, "{path}");
        route.map(|route| (route.template, route.rest_of(path)))
    }

    #[test]
    fn keys_take_the_raw_rest_of_the_path() {
        let raw = "/v1/kv/{bucket}/{key}";
        for rest in ["b//a/../%2F", "b", "b/", "", "/", "//", "b/%FF%00", "b/{key}", "b/healthz"] {
            let path: &str = format!("/v1/kv/{rest}").leak();
            assert_eq!(found(path), Some((raw, rest)));
        }
        assert_eq!(found("/v1/kv64/b/aw"), Some(("/v1/kv64/{bucket}/{key}", "b/aw")));
        assert_eq!(found("/v1/explain/b/k"), Some(("/v1/explain/{bucket}/{key}", "b/k")));
    }

    #[test]
    fn trailing_slashes_and_unknown_paths_do_not_match() {
        for path in [
            "localhost:80",
            "*",
            "/ui/page.mjs/",
            "/v1",
            "/v1/kv",
            "/v1/buckets/",
            "/v1/buckets/b/",
            "/v1/cluster/",
            "/healthz/",
            "/errors/",
            "/errors/internal/",
            "//v1/cluster",
            "/V1/cluster",
            "/v1/cluster/ring/3",
        ] {
            assert_eq!(found(path), None, "{path}");
        }
        assert_eq!(found("/v1/buckets/b"), Some(("/v1/buckets/{bucket}", "b")));
        assert_eq!(found("/errors/internal"), Some(("/errors/{code}", "internal")));
    }

    #[test]
    fn every_route_matches_its_own_path() {
        for route in &ROUTES {
            assert_eq!(found(route.template).map(|(template, _)| template), Some(route.template));
        }
    }
}
