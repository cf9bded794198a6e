//! The paths of invitations and certificates.

use serde_json::json;

use super::parts::{json_body, one_of, parameters, reply, schema, with_errors};
use super::{Paths, operation, reading};

pub(super) fn certificates() -> Paths {
    let codes = [400, 403, 405, 408, 409, 413, 415, 429, 500, 503];
    let mut invite = operation(
        "cluster",
        "postInvitation",
        "Invite a node: it gets a certificate, and joins",
        parameters(&["RequestId"]),
        with_errors(
            one_of(201, "The invitation", "application/json", schema("Invitation")),
            &codes,
        ),
    );
    invite["requestBody"] = json_body("NewInvitation");
    let mut redeem = operation(
        "cluster",
        "redeemInvitation",
        "Redeem an invitation for a certificate, once",
        parameters(&["InvitationId", "RequestId"]),
        with_errors(reply("The certificate", "Certified"), &codes),
    );
    redeem["requestBody"] = json_body("Redemption");
    let revoked = operation(
        "cluster",
        "getCertificates",
        "The revoked certificates",
        parameters(&["RequestId"]),
        with_errors(
            reply("The revoked certificates that have not expired", "Revoked"),
            &[400, 405, 429, 500, 503],
        ),
    );
    let done = json!({"204": {"description": "Every node that is up refuses it"}});
    let revoke = operation(
        "cluster",
        "revokeCertificate",
        "Have all nodes refuse a certificate",
        parameters(&["Serial", "RequestId"]),
        with_errors(done, &[400, 405, 409, 429, 500, 503]),
    );
    vec![
        ("/v1/invitations".into(), json!({"post": invite})),
        ("/v1/invitations/{id}".into(), json!({"post": redeem})),
        ("/v1/certificates".into(), reading(revoked).into()),
        ("/v1/certificates/{serial}".into(), json!({"delete": revoke})),
    ]
}
