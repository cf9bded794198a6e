//! `/v1/buckets`.

use std::collections::BTreeMap;
use std::sync::Arc;

use http::{HeaderValue, Method, StatusCode};
use serde_json::Value;
use tokio::task::coop::consume_budget;

use super::{aside, hints};
use crate::message::answer::{self, Answer};
use crate::message::error::{Code, Failure};
use crate::message::{query, target};
use crate::request::app::{App, Call};
use crate::request::body::RequestBody;
use crate::request::{audit, json};
use starling_api::buckets::{
    BucketChange, BucketContents, BucketPatch, BucketView, BucketsView, GrantView, ListedBucket,
};
use starling_types::{AuthMode, Bucket, Right};

/// A list of up to this many buckets is made faster than another thread could start on it.
const LISTED_IN_PLACE: usize = 200;

/// `GET /v1/buckets?all=`: the buckets with their own properties, and with `all` also those that hold keys.
///
/// # Errors
/// `invalid-parameter`, `not-ready`, `overloaded`.
pub(super) async fn list(app: &App, call: &Call<'_>) -> Result<Answer, Failure> {
    let wants_all = query::only_flag(call.head.uri.query(), "all")?;
    let service = Arc::clone(&app.service);
    let mut buckets = BTreeMap::new();
    let is_shown = |bucket: &Bucket| app.isolated(call).is_none_or(|grant| grant.is_for(bucket));
    let is_long = service.has_more_buckets_than(LISTED_IN_PLACE);
    // The number of buckets that only hold keys is not known yet.
    let turn = if is_long || wants_all { Some(app.turn_to_list_buckets().await?) } else { None };
    let named = if is_long { aside(move || service.buckets()).await } else { service.buckets() }?;
    for (bucket, mut properties) in named.into_iter().filter(|(it, _)| is_shown(it)) {
        consume_budget().await;
        properties.used_bytes.take_if(|_| !may_count(call, &bucket));
        let contents = (wants_all && may_count(call, &bucket)).then(BucketContents::default);
        buckets.insert(bucket, ListedBucket { properties, contents });
    }
    if wants_all {
        let counted = app.service.census().await?.into_iter();
        for (bucket, contents) in counted.filter(|(bucket, _)| may_count(call, bucket)) {
            consume_budget().await;
            let properties = app.service.bucket(&bucket)?;
            buckets.insert(bucket, ListedBucket { properties, contents: Some(contents) });
        }
    }
    app.service
        .add_index_states(buckets.iter_mut().map(|(name, it)| (name, &mut it.properties)).collect())
        .await;
    let view = BucketsView { buckets, grant: enforced_grant(call) };
    if turn.is_none() {
        return Ok(answer::json(&view));
    }
    let json = aside(move || serde_json::to_vec(&view).expect("views have string keys only")).await;
    let share = app.make_room(json.capacity()).await?;
    let mut answer = answer::with_type(HeaderValue::from_static("application/json"), json);
    answer.body_mut().keep(share.into());
    Ok(answer)
}

fn enforced_grant(call: &Call<'_>) -> Option<GrantView> {
    let grant = &call.caller.as_ref()?.entry.grant;
    (call.auth == AuthMode::Enforce).then(|| GrantView {
        rights: grant.rights().iter().map(|right| right.to_string()).collect(),
        buckets: grant.buckets().iter().map(ToString::to_string).collect(),
        prefix: grant.tenancy().prefix.clone(),
    })
}

/// Whether the caller may see a bucket's size. A token must learn nothing about data outside its buckets or its prefix.
fn may_count(call: &Call<'_>, bucket: &Bucket) -> bool {
    let grant = call.caller.as_ref().map(|caller| &caller.entry.grant);
    call.auth != AuthMode::Enforce
        || grant.is_some_and(|it| it.is_for(bucket) && it.tenancy().prefix.is_none())
}

/// Whether the caller may learn the name of any key in a bucket.
fn may_see_keys(call: &Call<'_>, bucket: &Bucket) -> bool {
    let grant = call.caller.as_ref().map(|caller| &caller.entry.grant);
    let may_read = grant.is_some_and(|it| it.has(Right::Read) || it.has(Right::Admin));
    may_count(call, bucket) && (may_read || call.auth != AuthMode::Enforce)
}

/// `GET /v1/buckets/{bucket}`; a bucket without properties of its own has the defaults.
///
/// # Errors
/// `invalid-bucket`, `invalid-parameter`, `not-ready`.
pub(super) async fn show(app: &App, call: &Call<'_>, name: &str) -> Result<Answer, Failure> {
    let bucket = target::bucket(name)?;
    query::none(call.head.uri.query())?;
    let mut view = app.service.bucket(&bucket)?;
    app.service.add_index_states(vec![(&bucket, &mut view)]).await;
    match may_count(call, &bucket) {
        true => view.group = app.service.exact_group(&bucket).await,
        false => view.used_bytes = None,
    }
    if may_see_keys(call, &bucket) {
        view.hint = view.index_failures.values().cloned().reduce(|all, next| all + ". " + &next);
    }
    Ok(answer::json(&view))
}

/// `PUT /v1/buckets/{bucket}?accept_loss=` and `DELETE /v1/buckets/{bucket}`: responds with the bucket's new properties. The status is 202 if the
/// bucket's data has to move, or if a declared index is still being built.
///
/// # Errors
/// `invalid-bucket`, `unsupported-media-type`, `value-too-large`, `invalid-request`,
/// `invalid-parameter`, `transition-running`, `index-failed`.
pub(super) async fn change(
    app: &App,
    call: &mut Call<'_>,
    body: &mut RequestBody<'_>,
) -> Result<Answer, Failure> {
    let bucket = target::bucket(call.rest())?;
    call.subject = Some(format!("bucket {bucket}"));
    let query = call.head.uri.query();
    let (accepts_loss, change): (_, Option<BucketChange>) = match call.head.method == Method::PUT {
        true => (query::only_flag(query, "accept_loss")?, Some(json::parse(call, body).await?)),
        false => (query::none(query).map(|()| false)?, None),
    };
    if let Some(change) = &change {
        call.subject = Some(subject(&bucket, &audit::summary(change), accepts_loss));
    }
    let declared = index_names(change.as_ref().and_then(|change| change.indexes.as_ref()));
    let old_ttl = app.service.bucket(&bucket)?.ttl;
    let (mut view, goes_on) = match change {
        Some(change) if accepts_loss => {
            app.service.set_up_bucket(bucket.clone(), change.into(), true).await?
        }
        change => app.service.change_bucket(bucket.clone(), change).await?,
    };
    refuse_failed(&view, &declared)?;
    view.hint = hints::of_change(app, call, &bucket, &view, &declared, old_ttl).await;
    Ok(changed(view, goes_on))
}

/// `PATCH /v1/buckets/{bucket}?accept_loss=`: changes only the properties that the body names, and answers as a PUT does.
///
/// # Errors
/// The errors of [`change`].
pub(super) async fn patch(
    app: &App,
    call: &mut Call<'_>,
    body: &mut RequestBody<'_>,
) -> Result<Answer, Failure> {
    let bucket = target::bucket(call.rest())?;
    call.subject = Some(format!("bucket {bucket}"));
    let accepts_loss = query::only_flag(call.head.uri.query(), "accept_loss")?;
    let patch: BucketPatch = json::parse_patch(call, body).await?;
    call.subject = Some(subject(&bucket, &audit::whole(&patch), accepts_loss));
    let declared = index_names(patch.indexes.as_ref());
    let old_ttl = app.service.bucket(&bucket)?.ttl;
    let (mut view, goes_on) = match accepts_loss {
        true => app.service.set_up_bucket(bucket.clone(), patch, false).await?,
        false => app.service.patch_bucket(bucket.clone(), patch).await?,
    };
    refuse_failed(&view, &declared)?;
    view.hint = hints::of_change(app, call, &bucket, &view, &declared, old_ttl).await;
    Ok(changed(view, goes_on))
}

/// Fails a change if the build of an index that it has declared has found duplicates.
fn refuse_failed(view: &BucketView, declared: &[String]) -> Result<(), Failure> {
    let mut failures = view.index_failures.iter();
    match failures.find(|(name, _)| declared.iter().any(|it| it == name.as_str())) {
        Some((_, why)) => {
            let detail = format!("{why}. Any other change of this request was made");
            Err(Failure::new(Code::IndexFailed, detail))
        }
        None => Ok(()),
    }
}

/// Describes a change for the log.
fn subject(bucket: &Bucket, change: &str, accepts_loss: bool) -> String {
    format!("bucket {bucket}: {change}{}", if accepts_loss { ", accept_loss" } else { "" })
}

fn index_names(indexes: Option<&Value>) -> Vec<String> {
    indexes.and_then(Value::as_object).into_iter().flat_map(|all| all.keys().cloned()).collect()
}

/// `POST /v1/buckets/{bucket}/drop`: responds with the bucket's properties; 202 while the drop goes on.
///
/// # Errors
/// `invalid-bucket`, `invalid-parameter`, `transition-running`, `unavailable`, `not-ready`.
pub(super) async fn drop_bucket(app: &App, call: &mut Call<'_>) -> Result<Answer, Failure> {
    let bucket = target::bucket(call.rest().strip_suffix("/drop").unwrap_or_default())?;
    call.subject = Some(format!("bucket {bucket}"));
    query::none(call.head.uri.query())?;
    let view = app.service.drop_bucket(bucket).await?;
    let goes_on = view.dropping.is_some();
    Ok(changed(view, goes_on))
}

fn changed(view: BucketView, goes_on: bool) -> Answer {
    let mut answer = answer::json(&view);
    if goes_on {
        *answer.status_mut() = StatusCode::ACCEPTED;
    }
    answer
}
