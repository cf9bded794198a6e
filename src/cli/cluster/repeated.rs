//! Recognises a `cluster apply` whose change has finished or is running.

use std::collections::BTreeSet;

use starling_api::cluster::{ClusterView, NodeRole, NodeView, PhaseView, PlaceView};
use starling_api::topology::ChangeRequest;
use starling_types::{NodeId, Weight, Zone};

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Repeated {
    Finished,
    Running,
    /// The change is running, but these nodes are not declared dead in it yet.
    LacksDead(BTreeSet<NodeId>),
}

/// Returns `None` if the cluster neither has the change nor is making it.
pub(super) fn recognise(cluster: &ClusterView, change: &ChangeRequest) -> Option<Repeated> {
    if *change == ChangeRequest::default() || means_other_nodes(cluster, change) {
        return None;
    }
    let placed = || {
        cluster.nodes.iter().filter(|it| matches!(it.role, NodeRole::Member | NodeRole::Leaving))
    };
    let is_listed = |id: &&NodeId| {
        cluster.nodes.iter().any(|it| it.id == **id && it.role != NodeRole::Candidate)
    };
    // For a node that replaces itself, `dead` means the old disk.
    let dead = change.dead.iter().filter(|id| !added(change).any(|new| new == *id));
    let dead: Vec<&NodeId> = dead.filter(is_listed).collect();
    // `--accept-loss` alone removes the nodes that a recovery has given up.
    let names_nobody = *change == ChangeRequest { accept_loss: true, ..ChangeRequest::default() };
    let is_moving = |node: &NodeView| {
        node.role == NodeRole::Leaving && (names_nobody || added(change).any(|id| *id == node.id))
    };
    let has_it = dead.is_empty() && !placed().any(is_moving) && fits(&places(placed()), change);
    let Some(transition) = &cluster.transition else { return has_it.then_some(Repeated::Finished) };
    if !fits(&transition.nodes, change) {
        return None;
    }
    let stays = |node: &NodeView| transition.nodes.iter().any(|place| place.id == node.id);
    if names_nobody && placed().any(|node| is_moving(node) && stays(node)) {
        return None;
    }
    let lacking = dead.into_iter().filter(|id| !transition.dead.contains(id));
    let lacking: BTreeSet<NodeId> = lacking.cloned().collect();
    Some(if !lacking.is_empty() {
        Repeated::LacksDead(lacking)
    } else if has_it && transition.phase != PhaseView::Finish {
        Repeated::Finished
    } else {
        Repeated::Running
    })
}

/// Whether the change adds another process under a member's name, or removes a name that looks mistyped.
fn means_other_nodes(cluster: &ClusterView, change: &ChangeRequest) -> bool {
    let is_candidate = |id: &NodeId| {
        cluster.nodes.iter().any(|node| node.id == *id && node.role == NodeRole::Candidate)
    };
    let is_at = |id: &NodeId, peer: &String| {
        cluster.nodes.iter().any(|it| it.id == *id && it.peer == *peer)
    };
    let letters = |id: &NodeId| id.as_str().replace(['-', '_', '.'], "").to_ascii_lowercase();
    // The cluster does not remember its former nodes. But it has none before its first transition.
    let is_mistyped = |id: &NodeId| {
        cluster.layout_version == 1 || cluster.nodes.iter().any(|it| letters(&it.id) == letters(id))
    };
    added(change).any(is_candidate)
        || change.join.iter().any(|it| it.peer.as_ref().is_some_and(|peer| !is_at(&it.id, peer)))
        || absent(cluster, change).into_iter().any(is_mistyped)
}

/// The nodes that the change removes, and that the cluster does not list.
pub(super) fn absent<'a>(cluster: &ClusterView, change: &'a ChangeRequest) -> BTreeSet<&'a NodeId> {
    let removed = change.leave.iter().chain(change.replace.keys()).chain(&change.dead);
    removed.filter(|id| cluster.nodes.iter().all(|node| node.id != **id)).collect()
}

fn added(change: &ChangeRequest) -> impl Iterator<Item = &NodeId> {
    change.join.iter().map(|joiner| &joiner.id).chain(change.replace.values())
}

/// Whether a change takes a node out of the cluster.
pub(super) fn is_removed(node: &NodeId, change: &ChangeRequest) -> bool {
    let successor = change.replace.get(node);
    change.leave.contains(node) || successor.is_some_and(|successor| successor != node)
}

/// Whether a change is in effect among the members of the cluster.
pub(super) fn is_in_effect(cluster: &ClusterView, change: &ChangeRequest) -> bool {
    fits(&places(cluster.nodes.iter().filter(|node| node.role == NodeRole::Member)), change)
}

fn places<'a>(nodes: impl Iterator<Item = &'a NodeView>) -> Vec<PlaceView> {
    nodes
        .map(|it| PlaceView { id: it.id.clone(), zone: it.zone.clone(), weight: it.weight })
        .collect()
}

/// Whether a layout with these places has the change.
fn fits(places: &[PlaceView], change: &ChangeRequest) -> bool {
    let place = |id: &NodeId| places.iter().find(|place| place.id == *id);
    // Weights are kept in thousandths.
    let weighs = |id: &NodeId, weight: &Weight| {
        place(id).is_some_and(|it| (it.weight - weight.as_f64()).abs() < 0.0005)
    };
    let lies_in = |id: &NodeId, zone: &Zone| place(id).is_some_and(|it| it.zone == zone.as_str());
    added(change).all(|id| place(id).is_some())
        && !places.iter().any(|place| is_removed(&place.id, change))
        && change.weight.iter().all(|(id, wanted)| weighs(id, wanted))
        && change.zone.iter().all(|(id, wanted)| lies_in(id, wanted))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::{Repeated, recognise};
    use crate::cluster::tests::cluster;

    fn recognised(nodes: &[(&str, &str)], transition: &Value, change: Value) -> Option<Repeated> {
        let nodes: Vec<Value> =
            nodes.iter().map(|(id, role)| json!({"id": id, "role": role})).collect();
        let mut cluster = cluster(&nodes, transition);
        cluster.layout_version = 2;
        recognise(&cluster, &serde_json::from_value(change).expect("a change"))
    }

    #[test]
    fn a_change_with_work_left_is_not_finished() {
        let nodes = [("a-1", "member"), ("b", "member"), ("b", "candidate"), ("lost", "leaving")];
        let of = |change| recognised(&nodes, &Value::Null, change);
        assert_eq!(of(json!({"leave": ["c"]})), Some(Repeated::Finished));
        for change in [
            json!({}),
            json!({"leave": ["A1"]}),
            json!({"leave": ["lost"]}),
            json!({"dead": ["lost"]}),
            json!({"accept_loss": true}),
            json!({"replace": {"lost": "lost"}}),
            json!({"replace": {"b": "b"}}),
            json!({"join": [{"id": "a-1", "peer": "other:1"}]}),
        ] {
            assert_eq!(of(change.clone()), None, "{change}");
        }
    }

    #[test]
    fn a_running_change_is_told_apart_from_others() {
        let nodes = [("a", "member"), ("b", "leaving"), ("b", "joining")];
        let places = ["a", "b"].map(|id| json!({"id": id, "zone": "default", "weight": 2.0}));
        let of = |change| recognised(&nodes, &json!({"nodes": places}), change);
        assert_eq!(of(json!({"weight": {"a": 2.0}})), Some(Repeated::Running));
        assert_eq!(of(json!({"replace": {"b": "b"}, "dead": ["b"]})), Some(Repeated::Running));
        assert_eq!(of(json!({"join": [{"id": "a"}]})), Some(Repeated::Finished));
        assert_eq!(of(json!({"weight": {"a": 1.0}})), None);
        assert_eq!(of(json!({"leave": ["b"]})), None);
    }
}
