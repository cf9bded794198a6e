//! `/openapi.json`: the description of the API (OpenAPI 3.1). The schemas are generated from the body types. The rest
//! is written as JSON literals, which tests check against the tables of routes and of errors.

mod access;
mod certificates;
mod changes;
mod checkpoints;
mod documents;
mod keys;
mod lists;
mod operators;
mod parts;
mod schemas;
mod sites;

use std::sync::OnceLock;

use bytes::Bytes;
use http::HeaderValue;
use serde_json::{Value, json};

use self::parts::{json_body, one_of, parameters, reply, with_errors};
use crate::message::answer::{self, Answer};
use crate::message::error::Failure;
use crate::message::query;
use crate::request::app::Call;

/// `GET /openapi.json`.
///
/// # Errors
/// `invalid-parameter`.
pub async fn document(call: &Call<'_>) -> Result<Answer, Failure> {
    static DOCUMENT: OnceLock<Bytes> = OnceLock::new();
    query::none(call.head.uri.query())?;
    let bytes = DOCUMENT.get_or_init(|| Bytes::from(describe().to_string()));
    Ok(answer::with_type(HeaderValue::from_static("application/json"), bytes.clone()))
}

pub fn describe() -> Value {
    let lists = lists::lists();
    let paths = [
        keys::keys(),
        lists,
        changes::changes(),
        explain(),
        buckets(),
        bucket_drop(),
        cluster(),
        upkeep(),
        sites::sites(),
        certificates::certificates(),
        access::tokens(),
        operations(),
        operators::operators(),
        checkpoints::checkpoints(),
        documents::documents(),
    ];
    let mut paths: serde_json::Map<String, Value> = paths.into_iter().flatten().collect();
    access::secure(&mut paths);
    paths.values_mut().for_each(parts::refuse_foreign_pages);
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Starling",
            "version": env!("CARGO_PKG_VERSION"),
            "license": {"name": "Apache-2.0", "identifier": "Apache-2.0"},
            "description": "A leaderless key-value store. Concurrent writes stay side by side as \
                siblings until a write with their context replaces them. Conditional writes are \
                checked against a read at the request's level; they are not linearizable. \
                Parameters are percent-decoded once; in queries as in keys, + is a plus, unless a parameter says \
                otherwise. An unknown parameter is a 400, and so is one that is given twice (also as a header) with \
                different values. Web pages may send updates only if they come from the node itself, or from an \
                origin in its setting cors.origins. Responses to those origins, including errors, \
                have Access-Control-Allow-Origin, and name their headers in \
                Access-Control-Expose-Headers; preflights are answered with 204."
        },
        "servers": [{"url": "/"}],
        "tags": [
            {"name": "keys", "description": "Values by bucket and key."},
            {"name": "buckets", "description": "Properties of buckets."},
            {"name": "cluster", "description": "Nodes, layout, repair."},
            {"name": "operations", "description": "Health, metrics, documents."}
        ],
        "paths": paths,
        "components": {
            "schemas": schemas::schemas(),
            "parameters": parts::shared_parameters(),
            "headers": parts::shared_headers(),
            "responses": parts::error_responses(),
            "securitySchemes": access::schemes()
        }
    })
}

type Paths = Vec<(String, Value)>;

/// Describes one operation.
fn operation(tag: &str, id: &str, summary: &str, parameters: Value, responses: Value) -> Value {
    json!({
        "tags": [tag], "operationId": id, "summary": summary,
        "parameters": parameters, "responses": responses
    })
}

/// A GET and the HEAD that goes with it.
fn reading(get: Value) -> serde_json::Map<String, Value> {
    let mut head = get.clone();
    let id = get["operationId"].as_str().unwrap_or_default().replacen("get", "head", 1);
    head["operationId"] = id.into();
    head["summary"] = "Status and headers of GET".into();
    for (_, response) in head["responses"].as_object_mut().into_iter().flatten() {
        if let Some(response) = response.as_object_mut() {
            response.remove("content");
        }
    }
    [("get".to_owned(), get), ("head".to_owned(), head)].into_iter().collect()
}

fn explain() -> Paths {
    let forms = [("explain", "Explain", "Key"), ("explain64", "Explain64", "Key64")];
    let path = |(path, id, key): (&str, &str, &str)| {
        let get = operation(
            "cluster",
            &format!("get{id}"),
            "Where a key lies, and what each replica holds",
            parameters(&["Bucket", key, "Timeout", "RequestId"]),
            with_errors(
                reply("The key's partition and replicas", "Explain"),
                &[400, 405, 429, 500, 503],
            ),
        );
        (format!("/v1/{path}/{{bucket}}/{{key}}"), Value::from(reading(get)))
    };
    forms.map(path).into()
}

fn buckets() -> Paths {
    let changed = || {
        let mut responses = reply("The bucket's new properties", "Bucket");
        let moves = one_of(
            202,
            "The bucket's data is moving, or an index is being built",
            "application/json",
            parts::schema("Bucket"),
        );
        let both = responses.as_object_mut().expect("responses by status");
        both.extend(moves.as_object().expect("responses by status").clone());
        responses
    };
    let list = operation(
        "buckets",
        "getBuckets",
        "The buckets with properties of their own, or all that hold keys",
        parameters(&["AllBuckets", "RequestId"]),
        with_errors(reply("The buckets", "Buckets"), &[400, 405, 409, 429, 500, 503]),
    );
    let mut one = reading(operation(
        "buckets",
        "getBucket",
        "A bucket's properties",
        parameters(&["Bucket", "RequestId"]),
        with_errors(reply("The properties", "Bucket"), &[400, 405, 429, 500, 503]),
    ));
    let mut put = operation(
        "buckets",
        "putBucket",
        "Set a bucket's properties",
        parameters(&["Bucket", "AcceptBucketLoss", "RequestId"]),
        with_errors(changed(), &[400, 405, 408, 409, 413, 415, 429, 500, 503]),
    );
    put["requestBody"] = json_body("BucketChange");
    put["description"] =
        "A property that is left out returns to its default, except group_by, changes, exact, documents, declared, indexes, limits and sites".into();
    let mut patch = operation(
        "buckets",
        "patchBucket",
        "Change some of a bucket's properties",
        parameters(&["Bucket", "AcceptBucketLoss", "RequestId"]),
        with_errors(changed(), &[400, 405, 408, 409, 413, 415, 429, 500, 503]),
    );
    patch["requestBody"] = patch_body("BucketPatch");
    let delete = operation(
        "buckets",
        "deleteBucket",
        "Return a bucket to the defaults",
        parameters(&["Bucket", "RequestId"]),
        with_errors(changed(), &[400, 405, 409, 429, 500, 503]),
    );
    one.insert("put".into(), put);
    one.insert("patch".into(), patch);
    one.insert("delete".into(), delete);
    vec![("/v1/buckets".into(), reading(list).into()), ("/v1/buckets/{bucket}".into(), one.into())]
}

fn bucket_drop() -> Paths {
    let mut responses = reply("The bucket is dropped, and has the defaults", "Bucket");
    let goes_on = "The drop goes on. Poll the bucket with GET until it has no `dropping`";
    let goes_on = one_of(202, goes_on, "application/json", parts::schema("Bucket"));
    responses["202"] = goes_on["202"].clone();
    let post = operation(
        "buckets",
        "dropBucket",
        "Remove a bucket's keys and properties for good",
        parameters(&["Bucket", "RequestId"]),
        with_errors(responses, &[400, 405, 409, 429, 500, 503]),
    );
    vec![("/v1/buckets/{bucket}/drop".into(), json!({"post": post}))]
}

/// A body that is JSON, or a JSON merge patch.
fn patch_body(schema: &str) -> Value {
    let mut body = json_body(schema);
    body["content"]["application/merge-patch+json"] = body["content"]["application/json"].clone();
    body
}

fn cluster_itself() -> Value {
    let cluster = || reply("The cluster", "Cluster");
    let mut all = reading(operation(
        "cluster",
        "getCluster",
        "The cluster, as far as this node knows",
        parameters(&["Local", "RequestId"]),
        with_errors(cluster(), &[400, 405, 429, 500, 503]),
    ));
    let mut patch = operation(
        "cluster",
        "patchCluster",
        "Change some of the cluster's properties",
        parameters(&["RequestId"]),
        with_errors(cluster(), &[400, 405, 408, 409, 413, 415, 429, 500, 503]),
    );
    patch["requestBody"] = patch_body("ClusterPatch");
    all.insert("patch".into(), patch);
    all.into()
}

fn cluster() -> Paths {
    let ring = operation(
        "cluster",
        "getRing",
        "A table of the ring",
        parameters(&["RingN", "RingNext", "RequestId"]),
        with_errors(reply("The table", "Ring"), &[400, 405, 429, 500, 503]),
    );
    let change = |id: &str, summary: &str, response: Value, body: &str| {
        let codes = [400, 405, 408, 409, 413, 415, 429, 500, 503];
        let responses = with_errors(response, &codes);
        let mut post = operation("cluster", id, summary, parameters(&["RequestId"]), responses);
        post["requestBody"] = json_body(body);
        json!({"post": post})
    };
    let begun = |schema: &str| one_of(202, "Begun", "application/json", parts::schema(schema));
    let bare = |id: &str, summary: &str| {
        let responses = with_errors(begun("Accepted"), &[400, 405, 409, 429, 500, 503]);
        operation("cluster", id, summary, parameters(&["RequestId"]), responses)
    };
    let upgrade = operation(
        "cluster",
        "finishUpgrade",
        "Raise the feature level now, which ends the rollback window",
        parameters(&["RequestId"]),
        with_errors(reply("The new feature level", "Upgraded"), &[400, 405, 409, 429, 500, 503]),
    );
    let abort = json!({"post": bare("abortLayout", "Return to the old layout")});
    vec![
        ("/v1/cluster".into(), cluster_itself()),
        ("/v1/cluster/ring".into(), reading(ring).into()),
        (
            "/v1/cluster/plan".into(),
            change(
                "planLayout",
                "Plan a change of the layout",
                reply("The data that would move", "Plan"),
                "LayoutChange",
            ),
        ),
        (
            "/v1/cluster/apply".into(),
            change("applyLayout", "Change the layout", begun("Plan"), "LayoutChange"),
        ),
        ("/v1/cluster/abort".into(), abort),
        ("/v1/cluster/upgrade".into(), json!({"post": upgrade})),
        (
            "/v1/cluster/recover".into(),
            change(
                "recoverCluster",
                "Go on without a majority that is lost for good; can lose acknowledged writes",
                begun("Accepted"),
                "Recovery",
            ),
        ),
    ]
}

/// The routes for repair and background tasks.
fn upkeep() -> Paths {
    let mut repair = reading(operation(
        "cluster",
        "getRepair",
        "This node's anti-entropy state and hints",
        parameters(&["Local", "RequestId"]),
        with_errors(reply("The repair state", "Repair"), &[400, 405, 429, 500, 503]),
    ));
    let accepted = one_of(202, "Begun", "application/json", parts::schema("RepairBegun"));
    let post = operation(
        "cluster",
        "postRepair",
        "Compare all shared vnodes now",
        parameters(&["AcceptLoss", "From", "RequestId"]),
        with_errors(accepted, &[400, 405, 409, 429, 500, 503]),
    );
    repair.insert("post".into(), post);
    let tasks = operation(
        "cluster",
        "getTasks",
        "A node's background tasks, with their states and progress",
        parameters(&["TasksNode", "RequestId"]),
        with_errors(reply("The tasks", "Tasks"), &[400, 405, 429, 500, 503]),
    );
    vec![("/v1/repair".into(), repair.into()), ("/v1/tasks".into(), reading(tasks).into())]
}

fn operations() -> Paths {
    let plain = |id: &str, summary: &str, response: Value, errors: &[u16]| {
        let responses = with_errors(response, errors);
        let get = operation("operations", id, summary, parameters(&["RequestId"]), responses);
        Value::from(reading(get))
    };
    let metrics = one_of(
        200,
        "All metrics",
        "text/plain; version=0.0.4; charset=utf-8",
        json!({"type": "string"}),
    );
    vec![
        (
            "/healthz".into(),
            plain(
                "getHealth",
                "Whether the process works",
                reply("The process works", "Status"),
                &[400, 405],
            ),
        ),
        ("/readyz".into(), reading(readiness()).into()),
        ("/metrics".into(), plain("getMetrics", "Prometheus metrics", metrics, &[400, 405])),
    ]
}

fn readiness() -> Value {
    let mut parameters = parameters(&["RequestId"]);
    if let Some(parameters) = parameters.as_array_mut() {
        parameters.push(json!({
            "name": "caught_up", "in": "query", "schema": {"enum": ["true", "false"], "default": "false"},
            "description": "Also require that the node has caught up once since its start, so that another node may stop"
        }));
    }
    operation(
        "operations",
        "getReadiness",
        "Whether the node should get requests: it serves, reaches a quorum, and is not about to stop",
        parameters,
        with_errors(reply("The node is ready", "Status"), &[400, 405, 503]),
    )
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::message::error::ABOUT;
    use crate::routes::router::ROUTES;

    #[test]
    fn every_route_is_described_and_nothing_else() {
        let document = describe();
        let described: BTreeSet<(String, String)> = document["paths"]
            .as_object()
            .expect("paths")
            .iter()
            .flat_map(|(path, item)| {
                let methods = item.as_object().expect("a path item").keys();
                methods.map(|method| (path.clone(), method.to_uppercase())).collect::<Vec<_>>()
            })
            .collect();
        let routed: BTreeSet<(String, String)> = ROUTES
            .iter()
            .flat_map(|route| {
                route.methods().map(|method| (route.template.to_owned(), method.to_string()))
            })
            .collect();
        assert_eq!(described, routed);
    }

    #[test]
    fn every_error_code_is_listed_under_its_status() {
        let document = describe();
        let codes = &document["components"]["schemas"]["Problem"]["properties"]["code"]["enum"];
        for about in &ABOUT {
            assert!(codes.as_array().expect("a list").contains(&about.name.into()));
            let response =
                &document["components"]["responses"][format!("E{}", about.status.as_u16())];
            let text = response["description"].as_str().expect("described");
            assert!(text.contains(about.name), "{}", about.name);
        }
    }

    #[test]
    fn references_resolve_and_operation_ids_are_unique() {
        let document = describe();
        let mut ids = BTreeSet::new();
        walk(&document, &mut |name, value| {
            if name == "$ref" {
                let pointer = value.as_str().and_then(|text| text.strip_prefix('#'));
                assert!(document.pointer(pointer.expect("local")).is_some(), "{value}");
            }
            if name == "operationId" {
                assert!(ids.insert(value.to_string()), "{value} twice");
            }
        });
    }

    fn walk(value: &Value, look: &mut dyn FnMut(&str, &Value)) {
        for (name, inner) in value.as_object().into_iter().flatten() {
            look(name, inner);
            walk(inner, look);
        }
        value.as_array().into_iter().flatten().for_each(|inner| walk(inner, look));
    }
}
