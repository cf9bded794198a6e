//! `/v1/invitations` and `/v1/certificates`: how new nodes get certificates, and how any certificate is revoked.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::{Method, StatusCode};

use crate::message::answer::{self, Answer};
use crate::message::error::{Code, Failure};
use crate::message::query;
use crate::request::app::{App, Call};
use crate::request::body::RequestBody;
use crate::request::json;
use starling_api::invitations::{
    Certified, InvitationView, NewInvitation, Redemption, RevokedCertificate, RevokedView,
};
use starling_node::operation::{InvitationError, TopologyError};
use starling_node::view::{NodeState, NodeView};
use starling_tls::Credentials;
use starling_tls::invitation::{Claim, Invitation};
use starling_types::dates;
use starling_types::{InvitationId, Serial};

/// The maximum number of addresses in a node's certificate.
const MAX_ADDRESSES: usize = 16;

/// `POST /v1/invitations`.
///
/// # Errors
/// `no-authority`, `unsupported-media-type`, `value-too-large`, `invalid-request`, and the errors of a cluster state update.
pub(super) async fn invite(
    app: &App,
    call: &Call<'_>,
    body: &mut RequestBody<'_>,
) -> Result<Answer, Failure> {
    query::none(call.head.uri.query())?;
    let NewInvitation { node } = json::parse(call, body).await?;
    let authority = credentials(app)?.fingerprints();
    if authority.is_empty() {
        return Err(no_authority("tls.authority"));
    }
    let made = Invitation::new(node).map_err(|error| internal(&error))?;
    let (mut invitation, key) = made;
    let cluster = app.service.cluster()?;
    let up: Vec<&NodeView> =
        cluster.nodes.iter().filter(|node| node.state == NodeState::Up).collect();
    invitation.peers = up.iter().map(|node| node.peer.clone()).collect();
    invitation.nodes = up.iter().filter_map(|node| node.http.clone()).collect();
    invitation.authority = authority;
    let id = invitation.id;
    let node = invitation.node.clone();
    let expires_ms = app.service.invite(id, node.clone(), key).await?;
    let view = InvitationView {
        id: id.to_string(),
        node,
        expires: dates::rfc3339(expires_ms),
        invitation: invitation.to_text(),
    };
    let mut answer = answer::json(&view);
    *answer.status_mut() = StatusCode::CREATED;
    Ok(answer)
}

/// `POST /v1/invitations/{id}`: needs no token, because the request is signed with the invitation.
///
/// # Errors
/// `invitation-used`, `invitation-expired`, `no-authority`, `unsupported-media-type`, `value-too-large`,
/// `invalid-request`, `not-ready`, and the errors of a cluster state update.
pub(super) async fn redeem(
    app: &App,
    call: &Call<'_>,
    body: &mut RequestBody<'_>,
) -> Result<Answer, Failure> {
    query::none(call.head.uri.query())?;
    let Redemption { key, addresses, signature } = json::parse(call, body).await?;
    let credentials = credentials(app)?;
    if !credentials.makes_certificates() {
        return Err(no_authority("tls.authority_key"));
    }
    let wrong = |what: &str| Failure::new(Code::InvalidRequest, what.to_owned());
    let key = STANDARD.decode(key).map_err(|_| wrong("key is not base64"))?;
    let signature = STANDARD.decode(signature).map_err(|_| wrong("signature is not base64"))?;
    if addresses.len() > MAX_ADDRESSES {
        return Err(wrong("there are more than 16 addresses"));
    }
    let expired = || Failure::from(TopologyError::from(InvitationError::Expired));
    let id = InvitationId::parse_hex(call.rest()).ok_or_else(expired)?;
    let invited = app.service.invited(id)?.ok_or_else(expired)?;
    let claim = Claim { id, key: &key, addresses: &addresses };
    if !claim.is_signed(&invited.key, &signature) {
        return Err(wrong(
            "the signature is not valid; sign this key and these addresses with the invitation",
        ));
    }
    app.service.redeem(id, *blake3::hash(&key).as_bytes()).await?;
    let issued = credentials.issue(&invited.node, &addresses, &key);
    let issued = issued.ok_or_else(|| no_authority("tls.authority_key"))?;
    let (issued, authority) = issued.map_err(|error| wrong(&error.to_string()))?;
    tracing::info!(node = %invited.node, serial = %issued.serial, "an invited node has got its certificate");
    Ok(answer::json(&Certified { certificate: issued.certificate, authority }))
}

/// `GET /v1/certificates`.
///
/// # Errors
/// `not-ready`.
pub(super) async fn revoked(app: &App, call: &Call<'_>) -> Result<Answer, Failure> {
    query::none(call.head.uri.query())?;
    let revoked = app.service.revoked()?.into_iter().map(|(serial, expires_ms)| {
        RevokedCertificate { serial, forgotten: dates::rfc3339(expires_ms) }
    });
    Ok(answer::json(&RevokedView { revoked: revoked.collect() }))
}

/// `DELETE /v1/certificates/{serial}`: answers once every node that is up refuses the certificate.
///
/// # Errors
/// `invalid-parameter`, and the errors of a cluster state update.
pub(super) async fn revoke(app: &App, call: &Call<'_>) -> Result<Answer, Failure> {
    debug_assert_eq!(call.head.method, Method::DELETE);
    query::none(call.head.uri.query())?;
    let serial = Serial::new(call.rest());
    let serial = serial.map_err(|error| Failure::new(Code::InvalidParameter, error.to_string()))?;
    // The revocation is needed only until the certificate authority expires.
    let until = app.credentials.as_ref().and_then(|credentials| credentials.authority_ends());
    app.service.revoke(serial, until).await?;
    Ok(answer::no_content())
}

fn credentials(app: &App) -> Result<&Credentials, Failure> {
    app.credentials.as_deref().ok_or_else(|| no_authority("tls.certificate and tls.authority"))
}

fn no_authority(setting: &str) -> Failure {
    let detail = format!(
        "this node has no {setting}; ask one that does, or make the certificate with `starling cert node`"
    );
    Failure::new(Code::NoAuthority, detail)
}

fn internal(error: &dyn std::fmt::Display) -> Failure {
    Failure::new(Code::Internal, error.to_string())
}
