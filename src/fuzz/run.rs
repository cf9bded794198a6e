//! Runs fuzz targets: for a number of inputs, for a duration, or on a single input.

use std::cell::RefCell;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Once;
use std::time::Duration;

use clap::Args;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::mutate::Corpus;
use super::{ParsedShape, Target, targets};

/// The number of inputs per seed. Each seed starts again from the samples.
const INPUTS_OF_A_SEED: u64 = 200_000;

/// The memory that parsing any input may use.
const FREE_BYTES: u64 = 4 << 20;

/// The additional bytes of memory allowed per byte of input.
const MAX_TIMES: u64 = 256;

/// Runs a closure and returns its peak memory use on this thread, in bytes.
pub type Measure = fn(&mut dyn FnMut()) -> u64;

/// The result of fuzzing with one seed.
#[derive(Debug, Default)]
pub struct Round {
    /// The number of inputs tried.
    pub inputs: u64,
    /// The number of inputs that the parser accepted.
    pub accepted: u64,
    /// The first failure, which ends the round.
    pub failure: Option<Failure>,
}

/// An input that caused a panic or used too much memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    target: &'static str,
    seed: u64,
    input: Vec<u8>,
    why: String,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { target, seed, input, why } = self;
        let digits: String = input.iter().map(|byte| format!("{byte:02x}")).collect();
        write!(f, "{target} fails with seed {seed}: {why}\nto see it again:\n  ")?;
        write!(f, "starling-sim --fuzz-target {target} --fuzz-input '{digits}'")
    }
}

thread_local! {
    /// The message and location of a parser's panic. `None` while no input is being parsed.
    static PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Installs a hook that captures a parser's panic message instead of printing it.
fn catch_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let usual = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            let is_caught = PANIC.with_borrow_mut(|message| {
                message.as_mut().map(|message| *message = panic.to_string()).is_some()
            });
            if !is_caught {
                usual(panic);
            }
        }));
    });
}

/// Runs a target on one input.
///
/// # Errors
/// The target panicked or used too much memory.
pub fn read(target: &Target, input: &[u8], measure: Measure) -> Result<ParsedShape, String> {
    catch_panics();
    PANIC.set(Some(String::new()));
    let mut reading = None;
    let most = measure(&mut || {
        reading = catch_unwind(AssertUnwindSafe(|| (target.read)(input))).ok();
    });
    let message = PANIC.take().unwrap_or_default();
    let reading = reading.ok_or(message)?;
    if most > FREE_BYTES + MAX_TIMES * input.len() as u64 {
        return Err(format!("used {most} bytes of memory for {} bytes of input", input.len()));
    }
    Ok(reading)
}

/// Fuzzes a target with one seed while `goes_on` returns true. `goes_on` receives the number of inputs so far.
pub fn play(target: &Target, seed: u64, measure: Measure, goes_on: impl Fn(u64) -> bool) -> Round {
    let mut corpus = Corpus::new(target, seed);
    let mut round = Round::default();
    while goes_on(round.inputs) {
        let input = corpus.make();
        round.inputs += 1;
        match read(target, &input, measure) {
            Ok(reading) => {
                round.accepted += u64::from(reading.is_ok());
                corpus.learn(input, reading);
            }
            Err(why) => {
                let input = shorten(input, |shorter| read(target, shorter, measure).is_err());
                round.failure = Some(Failure { target: target.name, seed, input, why });
                return round;
            }
        }
    }
    round
}

/// Shrinks an input by removing the bytes that the failure does not depend on.
fn shorten(mut input: Vec<u8>, fails: impl Fn(&[u8]) -> bool) -> Vec<u8> {
    let mut length = input.len();
    while length > 0 {
        let mut at = 0;
        while at + length <= input.len() {
            let shorter = [&input[..at], &input[at + length..]].concat();
            if fails(&shorter) { input = shorter } else { at += length }
        }
        length /= 2;
    }
    input
}

/// Options for fuzzing.
#[derive(Clone, Debug, Args)]
pub struct Fuzzing {
    /// Fuzzes the network-facing parsers for this many seconds, instead of running clusters.
    #[arg(long = "fuzz", value_name = "SECONDS", conflicts_with = "input")]
    seconds: Option<u64>,
    /// Fuzzes only this target.
    #[arg(long = "fuzz-target", value_name = "NAME", value_parser = parse_target)]
    target: Option<&'static Target>,
    /// Runs only this input, given in hexadecimal.
    #[arg(long = "fuzz-input", value_name = "HEX", requires = "target")]
    input: Option<String>,
}

fn parse_target(name: &str) -> Result<&'static Target, String> {
    targets().find(|target| target.name == name).ok_or_else(|| {
        let names: Vec<&str> = targets().map(|target| target.name).collect();
        format!("valid targets: {}", names.join(", "))
    })
}

/// Decodes hexadecimal digits. Returns `None` if they are invalid.
pub fn parse_hex(digits: &str) -> Option<Vec<u8>> {
    let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok();
    digits.as_bytes().chunks(2).map(byte).collect()
}

impl Fuzzing {
    /// Fuzzes on `threads` threads, starting at the seed `from`. Returns whether all inputs passed, or `None` if
    /// fuzzing was not requested.
    ///
    /// # Errors
    /// The arguments are invalid.
    pub fn execute(
        &self,
        from: u64,
        threads: usize,
        measure: Measure,
    ) -> Result<Option<bool>, String> {
        match (self.target, &self.input, self.seconds) {
            (Some(target), Some(digits), _) => {
                let input = parse_hex(digits).ok_or("--fuzz-input takes hexadecimal digits")?;
                let reading = read(target, &input, measure);
                println!("{}: {reading:?}", target.name);
                Ok(Some(reading.is_ok()))
            }
            (_, _, Some(seconds)) => {
                let all = targets().filter(|one| self.target.is_none_or(|it| it.name == one.name));
                let totals =
                    all.map(|target| Total { target, seed: from, round: Round::default() });
                let span = Duration::from_secs(seconds);
                Ok(Some(play_all(totals.collect(), span, threads, measure)))
            }
            (Some(_), None, None) => Err("--fuzz-target requires --fuzz or --fuzz-input".into()),
            (None, _, None) => Ok(None),
        }
    }
}

/// The accumulated results of one target.
struct Total {
    target: &'static Target,
    /// The next seed to run.
    seed: u64,
    round: Round,
}

/// Runs one seed after another. A target is skipped once it has failed.
fn play_all(totals: Vec<Total>, span: Duration, threads: usize, measure: Measure) -> bool {
    let until = Instant::now() + span;
    // Cap the time per seed, so that every target is fuzzed even in a short run.
    let share = span.mul_f64(threads as f64 / totals.len() as f64);
    let totals = Mutex::new(totals);
    let lock = || totals.lock();
    let next = || {
        let mut totals = lock();
        let whole = totals.iter_mut().enumerate().filter(|(_, it)| it.round.failure.is_none());
        let (at, total) = whole.min_by_key(|(_, it)| it.seed)?;
        let seed = total.seed;
        total.seed = seed.wrapping_add(1);
        Some((at, total.target, seed))
    };
    let work = || {
        while let Some((at, target, seed)) = next().filter(|_| Instant::now() < until) {
            let end = until.min(Instant::now() + share);
            let goes_on = |inputs| inputs < INPUTS_OF_A_SEED && Instant::now() < end;
            let Round { inputs, accepted, failure } = play(target, seed, measure, goes_on);
            let total = &mut lock()[at].round;
            total.inputs += inputs;
            total.accepted += accepted;
            if let Some(failure) = failure {
                println!("{failure}\n");
                total.failure = Some(failure);
            }
        }
    };
    std::thread::scope(|scope| (0..threads).for_each(|_| drop(scope.spawn(work))));
    for Total { target, round, .. } in lock().iter() {
        let end = if round.failure.is_some() { ", FAILED" } else { "" };
        println!(
            "{:<14} {:>12} inputs, {:>12} accepted{end}",
            target.name, round.inputs, round.accepted
        );
    }
    lock().iter().all(|total| total.round.failure.is_none())
}
