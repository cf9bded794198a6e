use proptest::collection::vec;
use proptest::prelude::*;

use super::*;

const HOUR_MS: u64 = 3_600_000;

/// A node's view of its peers. Clocks are given by how far they are ahead of the right time.
struct Observer {
    clocks: PeerClocks,
    steady: Duration,
}

impl Observer {
    /// Has read each peer without delay.
    fn of(peers_ms: &[i64]) -> Self {
        let clocks = PeerClocks::new(&Instruments::default());
        let mut observer = Self { clocks, steady: Duration::from_secs(1_000) };
        for (peer, ahead_ms) in peers_ms.iter().enumerate() {
            observer.read(peer, *ahead_ms, 0, 0);
        }
        observer
    }

    fn wall_ms(&self, ahead_ms: i64) -> u64 {
        (1_000 * HOUR_MS + self.steady.as_millis() as u64).saturating_add_signed(ahead_ms)
    }

    fn ahead_ms(&self, time_ms: u64) -> i64 {
        time_ms.cast_signed() - self.wall_ms(0).cast_signed()
    }

    fn wait(&mut self, ms: u64) {
        self.steady += Duration::from_millis(ms);
    }

    fn read(&mut self, peer: usize, ahead_ms: i64, there_ms: u64, back_ms: u64) {
        let sent = self.steady;
        self.wait(there_ms);
        let wall_ms = self.wall_ms(ahead_ms);
        self.wait(back_ms);
        self.clocks.note(DataIncarnation::new(peer as u128 + 1), wall_ms, sent..=self.steady);
    }

    fn outvoting(&self, own_ms: i64) -> Option<i64> {
        let time_ms = self.clocks.outvoting_ms(self.wall_ms(own_ms), self.steady)?;
        Some(self.ahead_ms(time_ms))
    }

    fn reached(&self, own_ms: i64) -> i64 {
        let agreed_ms = self.wall_ms(self.outvoting(own_ms).unwrap_or(own_ms));
        self.ahead_ms(self.clocks.reached_ms(agreed_ms, self.steady))
    }

    fn tie_ms(&self, own_ms: i64) -> u64 {
        let own = ClockOffset::exact(offset_ms(self.wall_ms(own_ms), self.steady));
        self.clocks.0.lock().tie_ms(own)
    }
}

proptest! {
    #[test]
    fn only_a_majority_outvotes_a_clock_or_lets_it_remove(own in 1..6_i64, peers in vec(1..6_i64, 0..7)) {
        let own_ms = 510 * own;
        let peers_ms = Vec::from_iter(peers.iter().map(|step| 510 * step));
        let observer = Observer::of(&peers_ms);
        let mut all = [&peers_ms[..], &[own_ms]].concat();
        all.sort_unstable();
        let earlier_ms = all[(all.len() - 1) / 2];
        let later_ms = all[all.len() / 2];
        let nearest_ms = own_ms.clamp(earlier_ms, later_ms);
        prop_assert_eq!(observer.outvoting(own_ms), (nearest_ms != own_ms).then_some(nearest_ms));
        prop_assert_eq!(observer.tie_ms(own_ms), later_ms.abs_diff(earlier_ms));
        prop_assert_eq!(observer.reached(own_ms), earlier_ms);
    }

    /// Fewer than half of all clocks are wrong.
    #[test]
    fn no_delays_outvote_a_right_clock(
        peers in 1..7_usize,
        wrong_ms in -5_000..5_000_i64,
        calls in vec((0..6_usize, 0..2_000_u64, 0..2_000_u64), 0..40),
    ) {
        let mut observer = Observer::of(&[]);
        let ahead_ms = |peer| if peer < peers / 2 { wrong_ms } else { 0 };
        for peer in (0..peers).rev() {
            observer.read(peer, ahead_ms(peer), 2_900, 0);
        }
        for (peer, there_ms, back_ms) in calls {
            observer.read(peer % peers, ahead_ms(peer % peers), there_ms, back_ms);
            prop_assert_eq!(observer.outvoting(0), None);
            prop_assert_eq!(observer.reached(0), 0);
            prop_assert_eq!(observer.tie_ms(0), 0);
        }
    }
}

#[test]
fn the_limit_is_half_a_second_plus_the_error_of_the_readings() {
    for (own_ms, expected) in [(700, None), (710, Some(0)), (-700, None), (-710, Some(0))] {
        let mut observer = Observer::of(&[]);
        observer.read(0, 0, 200, 200);
        observer.read(1, 0, 200, 200);
        assert_eq!(observer.outvoting(own_ms), expected, "{own_ms}");
    }
}

#[test]
fn a_very_slow_response_is_no_vote() {
    let mut observer = Observer::of(&[]);
    observer.read(0, 0, 0, 60_000);
    observer.read(1, 0, 0, 60_000);
    assert_eq!(observer.outvoting(3_600_000), None);
}

#[test]
fn slow_responses_do_not_excuse_a_wrong_clock() {
    let mut observer = Observer::of(&[0, 0]);
    for peer in [0, 1].repeat(10) {
        observer.read(peer, 0, 0, 2_000);
        let used_ms = observer.outvoting(-1_000).expect("it stays outvoted");
        assert!(used_ms.abs() < 50, "{used_ms}");
    }
}

#[test]
fn precise_readings_fade_while_only_slow_ones_follow() {
    let mut observer = Observer::of(&[-1_000, -1_000]);
    assert_eq!(observer.outvoting(0), Some(-1_000));
    for peer in [0, 1].repeat(250) {
        observer.read(peer, 0, 0, 2_000);
    }
    assert_eq!(observer.outvoting(0), None);
}

#[test]
fn a_clock_near_the_limit_does_not_flap() {
    let observer = Observer::of(&[0, 0]);
    let outvoted = [490, 510, 490, 260, 240, 490].map(|ms| observer.outvoting(ms).is_some());
    assert_eq!(outvoted, [false, true, true, true, false, false]);
}

#[test]
fn the_time_does_not_go_back_as_a_clock_drifts_across_the_limit() {
    for peers_ms in [&[0][..], &[0, 0], &[0, 0, 0]] {
        let mut observer = Observer::of(peers_ms);
        let mut last_ms = 0;
        for own_ms in (0..900).chain((-900..900).rev()).chain(-900..0) {
            observer.wait(10);
            let ahead_ms = observer.reached(own_ms);
            assert!(ahead_ms <= TOLERANCE_MS + 1, "{peers_ms:?}, {own_ms}: {ahead_ms}");
            assert!(observer.wall_ms(ahead_ms) >= last_ms, "{peers_ms:?}, {own_ms}");
            last_ms = observer.wall_ms(ahead_ms);
        }
    }
}

#[test]
fn the_time_goes_back_when_most_clocks_are_corrected() {
    let mut observer = Observer::of(&[4_000, 4_000]);
    assert_eq!(observer.reached(4_000), 4_000);
    observer.read(0, 0, 0, 0);
    observer.read(1, 0, 0, 0);
    assert_eq!(observer.reached(4_000), TOLERANCE_MS + 1);
    observer.wait(600);
    assert_eq!(observer.reached(4_000), 0);
}

#[test]
fn the_time_goes_back_when_the_own_clock_becomes_the_earlier_side_of_a_tie() {
    let mut observer = Observer::of(&[4_000]);
    assert_eq!(observer.reached(4_000), 4_000);
    assert_eq!(observer.reached(0), TOLERANCE_MS + 1);
    observer.wait(600);
    assert_eq!(observer.reached(0), 0);
}

#[test]
fn the_old_reading_of_a_node_that_is_down_only_decides_between_the_others() {
    let mut observer = Observer::of(&[0, -2_000]);
    observer.wait(100 * HOUR_MS);
    observer.read(0, 0, 0, 0);
    assert_eq!(observer.outvoting(0), None);
    assert_eq!(observer.reached(0), 0);
    assert_eq!(observer.outvoting(4_000), Some(0));
}
