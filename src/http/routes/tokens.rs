//! `/v1/tokens`.

use http::StatusCode;

use crate::message::answer::{self, Answer};
use crate::message::error::{Code, Failure};
use crate::message::query;
use crate::request::app::{App, Call};
use crate::request::body::RequestBody;
use crate::request::{audit, json};
use starling_api::tokens::{MadeToken, TokenPatch, TokenRequest, TokenView, TokensView};
use starling_node::operation::{Grant, LimitsPatch, NewToken, TokenEntry, TopologyError};
use starling_types::dates;
use starling_types::{BucketPattern, Right, TokenId, Ttl};

/// `GET /v1/tokens`.
///
/// # Errors
/// `invalid-parameter`.
pub(super) async fn list(app: &App, call: &Call<'_>) -> Result<Answer, Failure> {
    query::none(call.head.uri.query())?;
    let tokens = app.service.tokens();
    let tokens = tokens.iter().map(|(id, entry)| view(*id, entry)).collect();
    Ok(answer::json(&TokensView { tokens }))
}

/// `POST /v1/tokens`: creates a token, and returns its secret. The secret is not stored.
///
/// # Errors
/// `unsupported-media-type`, `value-too-large`, `invalid-request`, `token-conflict`.
pub(super) async fn create(
    app: &App,
    call: &mut Call<'_>,
    body: &mut RequestBody<'_>,
) -> Result<Answer, Failure> {
    query::none(call.head.uri.query())?;
    let TokenRequest { name, rights, buckets, expires, certificate, limits, prefix, isolated } =
        json::parse(call, body).await?;
    call.subject = Some(format!("token {name}"));
    let all = || rights.have(Right::Admin).then(|| vec![BucketPattern::all()]);
    let grant = Grant::new(rights.clone(), buckets.or_else(all).unwrap_or_default());
    let grant =
        if isolated || prefix.is_some() { grant.and_then(|it| it.isolated(prefix)) } else { grant };
    let grant = grant.map_err(|error| TopologyError::Token(error.into()))?;
    let expires_ms = expires.map(|text| expiry(&text, app.service.wall_ms())).transpose()?;
    let new = NewToken { name, grant, expires_ms, certificate, limits: limits.unwrap_or_default() };
    let made = app.service.create_token(new).await?;
    call.subject = Some(format!("token {} ({})", made.entry.name(), made.token.id()));
    let token = view(made.token.id(), &made.entry);
    let mut answer = answer::json(&MadeToken { token, secret: made.token.reveal() });
    *answer.status_mut() = StatusCode::CREATED;
    Ok(answer)
}

/// `DELETE /v1/tokens/{id}`: answers once every node that is up refuses the token.
///
/// # Errors
/// `no-such-token`, `token-conflict`, `unavailable` if a node does not confirm it.
pub(super) async fn revoke(app: &App, call: &mut Call<'_>) -> Result<Answer, Failure> {
    let id = id_in_path(app, call)?;
    app.service.revoke_token(id).await?;
    Ok(answer::no_content())
}

/// `PATCH /v1/tokens/{id}`: changes the limits of all tokens with that token's name.
///
/// # Errors
/// `no-such-token`, `unsupported-media-type`, `invalid-request`, `unavailable`.
pub(super) async fn patch(
    app: &App,
    call: &mut Call<'_>,
    body: &mut RequestBody<'_>,
) -> Result<Answer, Failure> {
    let id = id_in_path(app, call)?;
    let patch: TokenPatch = json::parse_patch(call, body).await?;
    call.subject = call.subject.take().map(|token| format!("{token}: {}", audit::whole(&patch)));
    let entry = app.service.limit_token(id, LimitsPatch::of_field(patch.limits)).await?;
    Ok(answer::json(&view(id, &entry)))
}

/// Parses the token's id, and records the token for the audit log.
fn id_in_path(app: &App, call: &mut Call<'_>) -> Result<TokenId, Failure> {
    query::none(call.head.uri.query())?;
    let Some(id) = TokenId::parse_hex(call.rest()) else {
        let detail = "the id of a token has 16 hex digits; GET /v1/tokens lists the tokens";
        return Err(Failure::new(Code::NoSuchToken, detail));
    };
    let name = app.service.tokens().iter().find(|(other, _)| *other == id).map(|it| it.1.name());
    call.subject = Some(format!("token {} ({id})", name.unwrap_or_default()));
    Ok(id)
}

fn view(id: TokenId, entry: &TokenEntry) -> TokenView {
    let tenancy = entry.grant.tenancy();
    TokenView {
        id: id.to_string(),
        name: entry.name(),
        rights: entry.grant.rights().iter().map(|right| right.to_string()).collect(),
        buckets: entry.grant.buckets().iter().map(ToString::to_string).collect(),
        expires: entry.expires_ms.map(dates::rfc3339),
        certificate: entry.certificate.as_ref().map(ToString::to_string),
        created: Some(dates::rfc3339(entry.created_ms)),
        limits: tenancy.limits.into(),
        prefix: tenancy.prefix.clone(),
        isolated: tenancy.is_isolated,
    }
}

/// Parses an expiry: a timestamp, or a duration from now.
fn expiry(text: &str, now_ms: u64) -> Result<u64, Failure> {
    if let Ok(ttl) = text.parse::<Ttl>() {
        return Ok(now_ms.saturating_add(ttl.ms()));
    }
    let wrong = |why: &str| {
        let text = text.escape_debug();
        let detail =
            format!("expires is \"{text}\", which {why}; write it as 2027-01-31T12:00:00Z or 90d");
        Failure::new(Code::InvalidRequest, detail)
    };
    let moment = dates::parse(text);
    let moment = moment.map_err(|_| wrong("is not a timestamp or a duration"))?;
    let ms = dates::ms_of(moment);
    if ms > now_ms { Ok(ms) } else { Err(wrong("is in the past")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expiry_is_a_future_timestamp_or_a_duration() {
        let now_ms = 784_111_777_042;
        assert_eq!(expiry("30m", now_ms).ok(), Some(now_ms + 1_800_000));
        assert_eq!(expiry("1994-11-06T08:49:38Z", now_ms).ok(), Some(784_111_778_000));
        assert_eq!(expiry("1994-11-06T09:49:38+01:00", now_ms).ok(), Some(784_111_778_000));
        for (wrong, why) in [
            ("1994-11-06T08:49:37Z", "in the past"),
            ("1960-01-01T00:00:00Z", "in the past"),
            ("tomorrow", "not a timestamp"),
            ("2027-01-31", "not a timestamp"),
            ("", "not a timestamp"),
        ] {
            let failure = expiry(wrong, now_ms).expect_err(wrong);
            assert!(failure.detail().contains(why), "{}", failure.detail());
        }
    }
}
