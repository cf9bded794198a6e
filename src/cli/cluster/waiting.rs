//! Advice for a transition that waits for a node that is down.

use starling_api::cluster::{ClusterView, NodeRole, NodeView, PhaseView};

/// Returns advice for each node that blocks the transition because it is down.
pub(super) fn advice(cluster: &ClusterView) -> Vec<String> {
    let Some(transition) = &cluster.transition else { return Vec::new() };
    let is_down = |id: &&String| {
        // A node whose disk was lost is listed a second time, and may be up or starting in that entry.
        let mut of_this_name =
            cluster.nodes.iter().filter(|node| node.id.as_str() == *id).peekable();
        of_this_name.peek().is_some() && of_this_name.all(NodeView::needs_start)
    };
    let down = transition.waiting_for.iter().filter(is_down);
    let is_ending = transition.phase == PhaseView::Finish;
    let is_new = |id: &String| {
        let mut of_this_name = cluster.nodes.iter().filter(|node| node.id.as_str() == *id);
        of_this_name.all(|node| node.role == NodeRole::Joining)
    };
    let joining = cluster.nodes.iter().filter(|node| node.role == NodeRole::Joining).count();
    let advise = |id: &String| {
        if is_ending {
            to_end(id)
        } else if joining <= 1 && is_new(id) {
            to_do_without(id)
        } else {
            to_give_up(id)
        }
    };
    down.map(advise).collect()
}

fn to_do_without(id: &str) -> String {
    format!(
        "{id} is down, and the transition can't add it: start it. If it will never run again: `starling cluster abort`"
    )
}

fn to_give_up(id: &str) -> String {
    format!(
        "{id} is down, and the transition waits for it: start it. If it will never run again: `starling cluster apply \
         --dead {id} --yes`. The transition then goes on without it"
    )
}

/// The advice for the last phase, in which the transition can no longer be aborted.
fn to_end(id: &str) -> String {
    format!(
        "{id} is down, and has yet to delete the replicas that moved away: start it. If it will \
         never run again: `starling cluster apply --dead {id} --yes`"
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::advice;
    use crate::cluster::tests::cluster;

    #[test]
    fn a_starting_node_gets_no_advice() {
        let old = json!({"id": "b", "state": "down", "role": "leaving"});
        let new = json!({"id": "b", "state": "down", "role": "joining", "starting": true});
        assert!(advice(&cluster(&[old, new], &json!({"waiting_for": ["b"]}))).is_empty());
    }

    #[test]
    fn down_nodes_that_block_a_transition_are_listed_with_advice() {
        let text_of = |phase: &str, waiting_for: &[&str]| {
            let nodes = [("a", "up"), ("b", "down"), ("c", "down"), ("c", "up")];
            let nodes = nodes.map(|(id, state)| json!({"id": id, "state": state}));
            advice(&cluster(&nodes, &json!({"phase": phase, "waiting_for": waiting_for})))
        };
        let [said_of_b] = &text_of("switch", &["a", "b", "c", "no space on b"])[..] else {
            panic!("b alone is down")
        };
        assert!(
            said_of_b.starts_with("b is down") && said_of_b.contains("--dead b"),
            "{said_of_b}"
        );
        assert!(said_of_b.ends_with("goes on without it"), "{said_of_b}");
        let [said_of_b] = &text_of("finish", &["b"])[..] else { panic!("b alone is down") };
        assert!(!said_of_b.contains("abort"), "the new layout holds: {said_of_b}");
        assert!(text_of("prepare", &["a"]).is_empty());
        let new = json!({"id": "d", "state": "down", "role": "joining"});
        let waits = json!({"phase": "prepare", "waiting_for": ["d"]});
        let said_of_d = advice(&cluster(&[new], &waits)).remove(0);
        assert!(!said_of_d.contains("--dead") && said_of_d.contains("abort"), "{said_of_d}");
        assert!(advice(&cluster(&[], &json!(null))).is_empty());
    }
}
