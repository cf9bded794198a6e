//! P23 and P24 in runs that random seeds rarely give.

use starling_sim::{Options, exact};

/// A forwarded write at `all` is the only call to a healthy replica for over half a second. Then a read chooses between
/// that replica and the sick one.
#[test]
fn a_replica_that_waits_for_a_sick_node_still_gets_reads() {
    let outcome = exact::run(5_132_493_534_089_652, &Options::default());
    assert!(outcome.is_good(), "{:?}", outcome.violations);
}
