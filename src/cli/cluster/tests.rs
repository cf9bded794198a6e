//! Test fixtures for the `cluster` commands.

use serde_json::{Value, json};

use starling_api::cluster::ClusterView;

/// Builds a cluster view with these nodes and this transition. Omitted fields get defaults.
pub(super) fn cluster(nodes: &[Value], transition: &Value) -> ClusterView {
    let node = json!({
        "id": "", "zone": "default", "http": null, "peer": "", "weight": 1.0, "state": "up",
        "role": "member", "vnodes": 2, "software": null, "may_stop": false,
    });
    let running = json!({
        "from_layout": 1, "to_layout": 2, "phase": "prepare", "partitions_total": 0,
        "partitions_done": 0, "bytes_moved": 0, "eta_seconds": null, "waiting_for": [],
        "nodes": [], "dead": [],
    });
    let cluster = json!({
        "cluster_id": "", "recovery": 0, "epoch": 1, "layout_version": 1, "replication_factor": 3,
        "partitions": 2, "this_node": "a", "under_replicated": 0,
        "feature_level": 5, "bucket_copies": [], "declared_only": false, "finished_drops": 0, "time": "",
        "limits": {"max_value_bytes": 1, "max_siblings": 1, "max_siblings_bytes": 1},
        "nodes": nodes.iter().map(|given| with(&node, given)).collect::<Vec<_>>(),
        "transition": if transition.is_null() { Value::Null } else { with(&running, transition) },
    });
    serde_json::from_value(cluster).expect("as nodes answer")
}

/// An object with some of its fields replaced.
fn with(whole: &Value, given: &Value) -> Value {
    let fields = [whole, given].into_iter().filter_map(Value::as_object).flatten();
    fields
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect::<serde_json::Map<_, _>>()
        .into()
}
