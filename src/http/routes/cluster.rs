//! `/v1/cluster` and below, and `/v1/explain`.

use std::sync::Arc;

use http::StatusCode;
use serde::Serialize;

use crate::message::answer::{self, Answer};
use crate::message::error::{Code, Failure};
use crate::message::parameters::{DEFAULT_TIMEOUT, parse_timeout};
use crate::message::query;
use crate::request::app::{App, Call};
use crate::request::body::RequestBody;
use crate::request::{audit, json};
use starling_api::cluster::{ClusterPatch, ClusterView, PhaseView, TransitionView};
use starling_api::repair::{ChosenCopy, RepairBegun};
use starling_api::topology::{Accepted, ChangeRequest, RecoverRequest, Upgraded};
use starling_types::NodeId;

/// `GET /v1/cluster?local=`.
///
/// # Errors
/// `not-ready`.
pub(super) async fn show(app: &App, call: &Call<'_>) -> Result<Answer, Failure> {
    let is_local = query::only_flag(call.head.uri.query(), "local")?;
    if app.isolated(call).is_some() {
        // An isolated token gets a reduced view, because `starling import` needs the cluster's id and limits. Omit the
        // health verdict, the node statuses and the transition, which would reveal other buckets.
        return Ok(answer::json(&ClusterView { transition: None, ..app.service.cluster()? }));
    }
    Ok(answer::json(&if is_local {
        app.service.cluster()?
    } else {
        app.service.overview().await?
    }))
}

/// `PATCH /v1/cluster`: changes the properties that the body names, and responds as a GET does.
///
/// # Errors
/// `unsupported-media-type`, `invalid-request`, `unavailable`, `not-ready`.
pub(super) async fn patch(
    app: &App,
    call: &mut Call<'_>,
    body: &mut RequestBody<'_>,
) -> Result<Answer, Failure> {
    query::none(call.head.uri.query())?;
    let patch: ClusterPatch = json::parse_patch(call, body).await?;
    call.subject = Some(audit::whole(&patch));
    app.service.patch_cluster(patch).await?;
    show(app, call).await
}

/// The estimated memory per partition in a ring table, for three replicas with short names. The partition's JSON needs
/// at most as much.
const PARTITION_BYTES: usize = 256;
/// A table with more partitions is streamed.
const MAX_PARTITIONS_AT_ONCE: usize = 4_096;

/// `GET /v1/cluster/ring?n=&next=`.
///
/// # Errors
/// `not-ready`; `overloaded`; `invalid-parameter` if there is no table for that n, or no transition.
pub(super) async fn ring(app: &App, call: &Call<'_>) -> Result<Answer, Failure> {
    let (n, next) = which_ring(call.head.uri.query())?;
    let cluster = app.service.cluster()?;
    let is_running = |transition: &TransitionView| transition.phase != PhaseView::Finish;
    if next && !cluster.transition.as_ref().is_some_and(is_running) {
        let detail = "no transition is running, so there is no next ring; leave next out";
        return Err(Failure::new(Code::InvalidParameter, detail));
    }
    let partitions = cluster.partitions as usize;
    let is_long = partitions > MAX_PARTITIONS_AT_ONCE;
    let copies = if is_long { 1 } else { 2 };
    let share = app.make_room(PARTITION_BYTES * partitions * copies).await?;
    let table = app.service.ring(n, next)?.ok_or_else(no_table)?;
    let mut answer = if is_long {
        let version = serde_json::json!({"layout_version": table.layout_version});
        answer::json_with_list(&version, "partitions", table.partitions)
    } else {
        answer::json(&table)
    };
    answer.body_mut().keep(Arc::new(share));
    Ok(answer)
}

fn no_table() -> Failure {
    let detail = "n is the replication factor of a table in use; leave it out for the cluster's";
    Failure::new(Code::InvalidParameter, detail)
}

/// The `n` that a query asks for, and whether it asks for the next ring.
fn which_ring(query: Option<&str>) -> Result<(Option<u8>, bool), Failure> {
    let mut n = None;
    let mut next = None;
    for pair in query::pairs(query) {
        let (name, value) = pair?;
        match &*name {
            "n" => query::keep(&mut n, "n", value)?,
            "next" => query::keep(&mut next, "next", value)?,
            _ => return Err(query::unknown(&name, "this call takes n and next")),
        }
    }
    let parse = |text: &str| {
        let plain = text.bytes().all(|b| b.is_ascii_digit()) && !text.starts_with('0');
        plain.then(|| text.parse::<u8>().ok())?
    };
    let n = n.as_deref().map(|text| parse(text).ok_or_else(no_table)).transpose()?;
    match next.as_deref() {
        None | Some("false") => Ok((n, false)),
        Some("true") => Ok((n, true)),
        Some(_) => Err(Failure::new(Code::InvalidParameter, "next is true or false")),
    }
}

/// `GET /v1/repair?local=`.
///
/// # Errors
/// `not-ready`.
pub(super) async fn repair(app: &App, call: &Call<'_>) -> Result<Answer, Failure> {
    Ok(answer::json(&match query::only_flag(call.head.uri.query(), "local")? {
        true => app.service.repair()?,
        false => app.service.repair_of_all().await?,
    }))
}

/// `GET /v1/tasks?node=`.
///
/// # Errors
/// `invalid-parameter` if the named node does not respond; `not-ready` if this node can't ask others yet.
pub(super) async fn tasks(app: &App, call: &Call<'_>) -> Result<Answer, Failure> {
    let Some(name) = query::only(call.head.uri.query(), "node")? else {
        return Ok(answer::json(&app.service.tasks()));
    };
    let silent = || {
        let detail = "node is the name of a node that is up; see /v1/cluster for their names";
        Failure::new(Code::InvalidParameter, detail)
    };
    let node = NodeId::new(&name).map_err(|_| silent())?;
    Ok(answer::json(&app.service.tasks_of(node).await?.ok_or_else(silent)?))
}

/// `POST /v1/repair?accept_loss=&from=`.
///
/// # Errors
/// `not-ready`; `invalid-parameter`; `internal` if not all nodes have given up their damaged
/// keys; with `from`, the errors of a cluster state update.
pub(super) async fn begin_repair(app: &App, call: &mut Call<'_>) -> Result<Answer, Failure> {
    let wrong = |detail| Failure::new(Code::InvalidParameter, detail);
    let mut accept_loss = None;
    let mut from = None;
    for pair in query::pairs(call.head.uri.query()) {
        match pair? {
            (name, value) if name == "accept_loss" => query::keep(&mut accept_loss, &name, value)?,
            (name, value) if name == "from" => query::keep(&mut from, &name, value)?,
            (name, _) => return Err(query::unknown(&name, "this call takes accept_loss and from")),
        }
    }
    let accept_loss = match accept_loss.as_deref() {
        None | Some("false") => false,
        Some("true") => true,
        Some(_) => return Err(wrong("accept_loss is true or false")),
    };
    let Some(from) = from else {
        call.subject = accept_loss.then(|| "accept_loss".to_owned());
        let released = app.service.begin_repair(accept_loss).await?;
        return Ok(accepted(&RepairBegun { released }));
    };
    let chosen: ChosenCopy = from.parse().map_err(wrong)?;
    if !accept_loss {
        return Err(wrong(
            "from gives up the other copies of the bucket, so it needs accept_loss=true",
        ));
    }
    call.subject = Some(format!("accept_loss, from {chosen}"));
    app.service.choose_copy(chosen.bucket, chosen.node).await?;
    Ok(accepted(&RepairBegun { released: 1 }))
}

/// `POST /v1/cluster/plan`.
///
/// # Errors
/// `unsupported-media-type`, `value-too-large`, `invalid-request`, and the errors of a cluster state update.
pub(super) async fn plan(
    app: &App,
    call: &Call<'_>,
    body: &mut RequestBody<'_>,
) -> Result<Answer, Failure> {
    query::none(call.head.uri.query())?;
    let request = json::parse(call, body).await?;
    Ok(answer::json(&app.service.plan(request).await?))
}

/// `POST /v1/cluster/apply`.
///
/// # Errors
/// `unsupported-media-type`, `value-too-large`, `invalid-request`, and the errors of a cluster state update.
pub(super) async fn apply(
    app: &App,
    call: &mut Call<'_>,
    body: &mut RequestBody<'_>,
) -> Result<Answer, Failure> {
    query::none(call.head.uri.query())?;
    let request: ChangeRequest = json::parse(call, body).await?;
    call.subject = Some(audit::summary(&request));
    Ok(accepted(&app.service.apply(request).await?))
}

/// `POST /v1/cluster/abort`.
///
/// # Errors
/// `no-transition`, and the errors of a cluster state update.
pub(super) async fn abort(app: &App, call: &Call<'_>) -> Result<Answer, Failure> {
    query::none(call.head.uri.query())?;
    app.service.abort().await?;
    Ok(accepted(&Accepted {}))
}

/// `POST /v1/cluster/upgrade`.
///
/// # Errors
/// `upgrade-unfinished`, and the errors of a cluster state update.
pub(super) async fn upgrade(app: &App, call: &Call<'_>) -> Result<Answer, Failure> {
    query::none(call.head.uri.query())?;
    let feature_level = app.service.finish_upgrade().await?;
    Ok(answer::json(&Upgraded { feature_level }))
}

/// `POST /v1/cluster/recover`.
///
/// # Errors
/// `unsupported-media-type`, `value-too-large`, `invalid-request`, `node-alive`, and the errors of a cluster state
/// update.
pub(super) async fn recover(
    app: &App,
    call: &mut Call<'_>,
    body: &mut RequestBody<'_>,
) -> Result<Answer, Failure> {
    query::none(call.head.uri.query())?;
    let request: RecoverRequest = json::parse(call, body).await?;
    call.subject = Some(audit::summary(&request));
    app.service.recover(request).await?;
    Ok(accepted(&Accepted {}))
}

fn accepted(body: &impl Serialize) -> Answer {
    let mut answer = answer::json(body);
    *answer.status_mut() = StatusCode::ACCEPTED;
    answer
}

/// `GET /v1/explain/{bucket}/{key}?timeout=`.
///
/// # Errors
/// `invalid-bucket`, `invalid-key`, `invalid-parameter`, `not-ready`.
pub(super) async fn explain(app: &App, call: &Call<'_>) -> Result<Answer, Failure> {
    let path = call.key_path()?;
    let timeout = query::only(call.head.uri.query(), "timeout")?;
    let parse = |text| parse_timeout("timeout", text);
    let timeout = timeout.as_deref().map_or(Ok(DEFAULT_TIMEOUT), parse)?;
    Ok(answer::json(&app.service.explain(path, call.started + timeout).await?))
}
