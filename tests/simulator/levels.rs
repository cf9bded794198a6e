//! Checks the claims of docs/consistency.md about N, R and W.

use starling_sim::levels::{Row, measure};
use starling_sim::scenario::Levels;

fn row(n: u8, r: u8, w: u8) -> Row {
    measure(Levels { n, r, w }, &(0..5))
}

#[test]
fn reads_that_overlap_with_writes_are_never_stale() {
    for (r, w) in [(2, 2), (1, 3), (3, 1)] {
        let row = row(3, r, w);
        assert!(row.failures.reads > 0 && row.failures.writes > 0, "{row:?}");
        assert_eq!((row.calm.stale, row.failures.stale), (0, 0), "{row:?}");
    }
}

#[test]
fn reads_and_writes_go_on_while_enough_replicas_live() {
    for (r, w) in [(1, 1), (1, 3), (2, 2), (3, 1)] {
        let row = row(3, r, w);
        let survived = (row.dead_for_reads, row.dead_for_writes);
        assert_eq!(survived, (usize::from(3 - r), usize::from(3 - w)), "{row:?}");
    }
}

#[test]
fn an_acknowledged_write_survives_the_loss_of_fewer_than_w_disks() {
    for w in 1..=3 {
        let row = row(3, 1, w);
        assert!(row.lost_disks >= usize::from(w) - 1, "{row:?}");
    }
}

#[test]
fn the_weakest_levels_show_stale_reads_and_lose_writes() {
    let row = row(3, 1, 1);
    assert!(row.failures.stale > 0 && row.failures.gone_back > 0, "{row:?}");
    assert_eq!(row.lost_disks, 0, "{row:?}");
}
