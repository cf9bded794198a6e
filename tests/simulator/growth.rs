//! A transition costs requests in proportion to the nodes.

use starling_sim::growth::grow;

/// If all nodes asked each other even once, each would send 299.
const MOST_REQUESTS_PER_NODE: usize = 30;

#[test]
fn a_cluster_grows_to_300_nodes_and_one_more_costs_each_a_fixed_number_of_requests() {
    let steps = grow(512, &[29, 30, 99, 100, 299, 300]);
    for step in steps.iter().skip(1).step_by(2) {
        let requests: usize = step.requests.values().sum();
        assert!(requests <= MOST_REQUESTS_PER_NODE * step.nodes, "{step:?}");
    }
}
