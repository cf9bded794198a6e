//! Logs a message about settings that have no effect, because the data directory already belongs to a cluster.

use starling_config::Settings;
use starling_protocol::cluster::ClusterState;
use starling_types::{ReplicationFactor, Weight, Zone};

/// Logs a message if the settings name peers, but none of them is in the data directory's cluster. The operator may
/// expect this node to join them, which it won't. This is not an error, because those nodes may have been replaced
/// since, or have other names.
pub(crate) fn another_cluster(settings: &Settings, state: &ClusterState) {
    let named = settings.named_peers();
    let members: Vec<&str> = state.nodes.iter().map(|node| &*node.peer).collect();
    // Skip the check with `expected_nodes`: the configured address is then a shared host name, not a member's own
    // address.
    if settings.expected_nodes.is_none()
        && !named.is_empty()
        && !named.iter().any(|peer| members.contains(&peer.as_str()))
    {
        tracing::info!(
            members = members.join(", "),
            "this node stays in the cluster of its data directory, although `join` and \
             `initial_nodes` name no member; a node of another cluster needs another `data_dir`"
        );
    }
}

/// Warns about settings that only apply when a node joins, if the cluster now has different values.
pub(crate) fn settled_by_the_cluster(settings: &Settings, state: &ClusterState) {
    let Some(node) = state.node(&settings.id) else { return };
    if settings.zone != Zone::default() && settings.zone != node.zone {
        tracing::warn!(
            setting = %settings.zone, cluster = %node.zone,
            "`zone` in the settings has no effect any more: the cluster has this node in another zone. Correct the setting, \
             or move the node with `starling cluster apply --zone`"
        );
    }
    if settings.weight != Weight::default() && settings.weight != node.weight {
        tracing::warn!(
            setting = settings.weight.as_f64(),
            cluster = node.weight.as_f64(),
            "`weight` in the settings has no effect any more: the cluster has another weight for this node. Correct the \
             setting, or change the weight with `starling cluster apply --weight`"
        );
    }
    let given = settings.replication_factor;
    let present = state.replication_factor;
    if given != ReplicationFactor::default() && given != present {
        tracing::warn!(
            setting = given.get(),
            cluster = present.get(),
            "`replication_factor` has no effect once a cluster is formed: a bucket gets another one with `starling bucket \
             set NAME --n`"
        );
    }
}
