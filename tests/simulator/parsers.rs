//! The parsers that face the network, with inputs that are almost valid.

use starling_fuzz::{parse_hex, play, read, targets};

/// How many inputs are made for each target.
const INPUTS: u64 = 5_000;

/// Inputs that once failed.
const FAILED: &str = include_str!("inputs.txt");

fn most_bytes(work: &mut dyn FnMut()) -> u64 {
    allocation_counter::measure(work).bytes_max
}

#[test]
fn each_target_begins_with_valid_inputs() {
    for target in targets() {
        let samples = (target.samples)();
        assert!(!samples.is_empty(), "{}", target.name);
        for sample in samples {
            let reading = read(target, &sample, most_bytes);
            assert!(matches!(reading, Ok(Ok(_))), "{} {sample:02x?}: {reading:?}", target.name);
        }
    }
}

#[test]
fn no_input_of_a_short_run_fails() {
    for target in targets() {
        let round = play(target, 0, most_bytes, |inputs| inputs < INPUTS);
        assert!(round.failure.is_none(), "{}", round.failure.expect("just seen"));
        assert!(round.accepted > 0 && round.accepted < INPUTS, "{}: {round:?}", target.name);
    }
}

#[test]
fn regression_inputs_pass() {
    for line in FAILED.lines().filter(|line| !line.starts_with('#')) {
        let mut words = line.split_whitespace();
        let name = words.next();
        let digits = words.next().and_then(parse_hex);
        let target = targets().find(|target| Some(target.name) == name).expect(line);
        let reading = read(target, &digits.expect(line), most_bytes);
        assert!(reading.is_ok(), "{line}: {reading:?}");
    }
}

#[test]
fn a_seed_always_makes_the_same_inputs() {
    for target in targets() {
        let [first, second] = [0, 1].map(|_| play(target, 7, most_bytes, |inputs| inputs < 500));
        assert_eq!((first.accepted, first.inputs), (second.accepted, second.inputs));
    }
}
