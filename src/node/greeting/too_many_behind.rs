//! Decides whether too many nodes run on older copies of their data directories for any node to serve.

use std::sync::Arc;

use crate::greeting::Greetings;
use crate::layout::{Layout, Peer};

/// The status message when too many nodes are behind for any node to serve.
pub(crate) const TOO_MANY_BEHIND: &str = "half of the nodes or more run on older copies of their data directories, so \
    no node serves. If that lasts for a minute, start every node with `--new-cluster NAME`, which merges all folders. \
    If you still have the newer directories, put them back first";

/// Whether so many voters are known to be behind that the rest are not a majority.
pub(crate) fn are_too_many_behind(greetings: &Greetings) -> bool {
    let layout = greetings.layout.get().expect("the layout is set before greetings begin");
    let is_behind = |peer: &&Arc<Peer>| match Arc::ptr_eq(peer, layout.this()) {
        true => greetings.past.behind().is_some(),
        false => greetings.peers.starts.is_behind(peer),
    };
    let voters = layout.state.voters().count();
    let behind = voting_peers(&layout).filter(is_behind).count();
    behind > 0 && voters - behind <= voters / 2
}

/// The voters that may still be running, possibly including this node.
pub(crate) fn voting_peers(layout: &Layout) -> impl Iterator<Item = &Arc<Peer>> {
    layout.state.voters().filter_map(|voter| {
        layout.peer(&voter.id).filter(|peer| peer.incarnation == voter.incarnation)
    })
}
