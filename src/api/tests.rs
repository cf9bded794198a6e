use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::buckets::{BucketChange, BucketView, LevelView};
use super::cluster::{ClusterView, NodeRole, NodeState, PhaseView};
use super::problem::Problem;
use super::tasks::{TaskState, TasksView};
use starling_protocol::causality::Resolve;
use starling_types::Level;

fn read<T: DeserializeOwned>(answer: Value) -> T {
    serde_json::from_value(answer).expect("it can be read")
}

#[test]
fn responses_of_later_releases_can_be_read() {
    let cluster: ClusterView = read(json!({
        "cluster_id": "00", "recovery": 0, "epoch": 1, "layout_version": 1, "replication_factor": 3,
        "partitions": 8, "this_node": "a", "under_replicated": 0, "later": {"a": 1},
        "feature_level": 9, "bucket_copies": [], "declared_only": false, "finished_drops": 0, "time": "",
        "limits": {"max_value_bytes": 1, "max_siblings": 1, "max_siblings_bytes": 1},
        "nodes": [{
            "id": "a", "zone": "z", "http": null, "peer": "h:1", "weight": 1.0, "state": "frozen",
            "role": "witness", "vnodes": 8, "software": null, "may_stop": true, "later": true,
        }],
        "transition": {
            "from_layout": 1, "to_layout": 2, "phase": "verify", "partitions_total": 1,
            "partitions_done": 0, "bytes_moved": 0, "eta_seconds": null, "waiting_for": [],
            "nodes": [], "dead": [],
        },
    }));
    let node = &cluster.nodes[0];
    assert_eq!((node.state, node.role), (NodeState::Unknown, NodeRole::Unknown));
    assert_eq!(cluster.transition.expect("it runs").phase, PhaseView::Unknown);

    let task = json!({"name": "new", "state": "resting", "since_seconds": 1.0, "detail": null});
    let tasks: TasksView<String> = read(json!({"node": "a", "tasks": [task]}));
    assert_eq!(tasks.tasks[0].state, TaskState::Unknown);

    let bucket: BucketView<String> = read(json!({
        "n": 3, "r": "nearest", "w": 2, "resolve": "counter", "sloppy": false,
    }));
    assert_eq!((bucket.resolve.as_str(), bucket.r.to_string().as_str()), ("counter", "nearest"));

    let replicas = json!([{"node": "a", "outcome": "asleep"}]);
    let problem: Problem<'_> = read(json!({"code": "new", "detail": "x", "replicas": replicas}));
    assert_eq!(problem.replicas.expect("one")[0].outcome, "asleep");
}

#[test]
fn a_bucket_update_round_trips_and_omits_unset_fields() {
    let change = BucketChange {
        n: Some(2),
        r: Some(Level::One),
        w: Level::parse_count("2").ok(),
        resolve: Some(Resolve::Lww),
        ttl: "90m".parse().ok(),
        ..BucketChange::default()
    };
    let written = serde_json::to_value(&change).expect("it encodes");
    let expected = json!({"n": 2, "r": "one", "w": 2, "resolve": "lww", "ttl": "90m"});
    assert_eq!(written, expected);
    assert_eq!(read::<BucketChange>(written), change);
    assert_eq!(LevelView::Count(2).to_string(), "2");
    for (group_by, is_named) in [(json!("/"), true), (json!(null), false)] {
        let change: BucketChange = read(json!({"group_by": group_by}));
        assert_eq!(change.group_by.as_ref().map(Option::is_some), Some(is_named));
        assert_eq!(
            serde_json::to_value(&change).expect("it encodes"),
            json!({"group_by": group_by})
        );
    }
}
