//! The description of the calls about other sites.

use serde_json::{Value, json};

use super::parts::{json_body, parameters, reply, with_errors};
use super::{Paths, operation, reading};

const ERRORS_WITH_BODY: &[u16] = &[400, 405, 408, 409, 413, 415, 429, 500, 503];
const ERRORS_WITH_NAME: &[u16] = &[400, 404, 405, 409, 429, 500, 503];

/// `/v1/sites` and below, `/v1/cluster/rejoin`, and `/v1/replication/{bucket}`.
pub(super) fn sites() -> Paths {
    let list = operation(
        "cluster",
        "getSites",
        "The other sites, and this site's pulls from them",
        parameters(&["RequestId"]),
        with_errors(reply("The sites, without their tokens", "Sites"), &[400, 405, 429, 500, 503]),
    );
    let mut put = change("putSite", "Add a site, or change its address", ERRORS_WITH_BODY);
    put["requestBody"] = json_body("SiteChange");
    let delete = change("deleteSite", "End all sharing with a site for good", ERRORS_WITH_NAME);
    let copy = change("copySite", "Pull all keys from a site again", ERRORS_WITH_NAME);
    let rejoin = operation(
        "cluster",
        "rejoinSites",
        "Resume sharing after this site was restored from older copies of its disks",
        parameters(&["RequestId"]),
        with_errors(stored(), &[400, 405, 409, 429, 500, 503]),
    );
    vec![
        ("/v1/sites".into(), reading(list).into()),
        ("/v1/sites/{name}".into(), json!({"put": put, "delete": delete})),
        ("/v1/sites/{name}/copy".into(), json!({"post": copy})),
        ("/v1/cluster/rejoin".into(), json!({"post": rejoin})),
        ("/v1/replication/{bucket}".into(), json!({"post": replication()})),
    ]
}

fn stored() -> Value {
    json!({"204": {"description": "The cluster has stored the change"}})
}

fn change(id: &str, summary: &str, errors: &[u16]) -> Value {
    operation(
        "cluster",
        id,
        summary,
        parameters(&["SiteName", "RequestId"]),
        with_errors(stored(), errors),
    )
}

fn replication() -> Value {
    let response = reply("The response to the question", "ReplicationResponse");
    let mut post = operation(
        "cluster",
        "postReplication",
        "Read a shared bucket as another site. Applications don't need this call",
        parameters(&["Bucket", "RequestId"]),
        with_errors(response, &[ERRORS_WITH_BODY, &[504]].concat()),
    );
    post["requestBody"] = json_body("ReplicationRequest");
    post
}
