//! `/v1/sites`, which operators call, and `/v1/replication`, which other sites call.

use crate::message::answer::{self, Answer};
use crate::message::error::{Code, Failure};
use crate::message::{query, target};
use crate::request::app::{App, Call};
use crate::request::body::RequestBody;
use crate::request::{audit, json};
use starling_node::operation::{SiteChange, SiteOrder};
use starling_types::SiteName;

/// Enough for 1,000 of the longest keys in base64, each with two digests.
const MAX_QUESTION_BYTES: usize = 4 << 20;

/// `GET /v1/sites`.
///
/// # Errors
/// `invalid-parameter`, `not-ready`.
pub(super) async fn list(app: &App, call: &Call<'_>) -> Result<Answer, Failure> {
    query::none(call.head.uri.query())?;
    Ok(answer::json(&app.service.sites()?))
}

/// `PUT /v1/sites/{name}`: adds a site, or changes its address.
///
/// # Errors
/// `invalid-parameter`, `invalid-request`, `site-conflict`, `site-unreachable`, `upgrade-unfinished`, `unavailable`.
pub(super) async fn put(
    app: &App,
    call: &mut Call<'_>,
    body: &mut RequestBody<'_>,
) -> Result<Answer, Failure> {
    let name = name_in_path(call, Code::InvalidParameter)?;
    let change: SiteChange = json::parse(call, body).await?;
    let subject = format!("site {name}: {}", audit::whole(&change.urls));
    app.service.change_site(name, SiteOrder::Put(change)).await?;
    // Add the URLs to the audit log only after they were accepted, because a rejected URL may contain a password.
    call.subject = Some(subject);
    Ok(answer::no_content())
}

/// `DELETE /v1/sites/{name}`.
///
/// # Errors
/// `no-such-site`, `unavailable`.
pub(super) async fn remove(app: &App, call: &mut Call<'_>) -> Result<Answer, Failure> {
    app.service.change_site(name_in_path(call, Code::NoSuchSite)?, SiteOrder::Remove).await?;
    Ok(answer::no_content())
}

/// `POST /v1/sites/{name}/copy`.
///
/// # Errors
/// `no-such-site`, `site-conflict`, `unavailable`.
pub(super) async fn copy(app: &App, call: &mut Call<'_>) -> Result<Answer, Failure> {
    app.service.change_site(name_in_path(call, Code::NoSuchSite)?, SiteOrder::Copy).await?;
    Ok(answer::no_content())
}

/// `POST /v1/cluster/rejoin`.
///
/// # Errors
/// `site-conflict`, `unavailable`.
pub(super) async fn rejoin(app: &App, call: &Call<'_>) -> Result<Answer, Failure> {
    query::none(call.head.uri.query())?;
    app.service.rejoin_sites().await?;
    Ok(answer::no_content())
}

/// `POST /v1/replication/{bucket}`.
///
/// # Errors
/// `forbidden`, `invalid-bucket`, `invalid-request`, `site-conflict`, `site-rolled-back`, `site-unreachable`,
/// `upgrade-unfinished`, and the errors of a read.
pub(super) async fn replicate(
    app: &App,
    call: &Call<'_>,
    body: &mut RequestBody<'_>,
) -> Result<Answer, Failure> {
    let bucket = target::bucket(call.rest())?;
    query::none(call.head.uri.query())?;
    app.authorize_whole_bucket(call)?;
    let request = json::parse_up_to(MAX_QUESTION_BYTES, call, body).await?;
    Ok(answer::json(&app.service.answer_site(bucket, request).await?))
}

/// Parses the site's name, and records it for the audit log.
fn name_in_path(call: &mut Call<'_>, if_malformed: Code) -> Result<SiteName, Failure> {
    query::none(call.head.uri.query())?;
    let name = target::site(call.rest().split('/').next().unwrap_or_default());
    let name = name.map_err(|error| Failure::new(if_malformed, error.to_string()))?;
    call.subject = Some(format!("site {name}"));
    Ok(name)
}
