//! Reads inputs: so many of a seed, or for so long, or one.

use std::cell::RefCell;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Mutex, Once, PoisonError};
use std::time::Duration;

use clap::Args;
use tokio::time::Instant;

use super::mutate::Corpus;
use super::{ParsedShape, Target, targets};

/// How many inputs are made from one seed. Each seed begins anew with the samples.
const INPUTS_OF_A_SEED: u64 = 200_000;

/// Whatever an input says, reading it may take so much memory, in bytes, ...
const FREE_BYTES: u64 = 4 << 20;

/// ... and so many times its length.
const MOST_TIMES: u64 = 256;

/// Does some work, and returns the most bytes that this thread held at a time for it.
pub type Measure = fn(&mut dyn FnMut()) -> u64;

/// What came of the inputs of one seed.
#[derive(Debug, Default)]
pub struct Round {
    /// How many were read.
    pub inputs: u64,
    /// How many of them were accepted.
    pub accepted: u64,
    /// The first that failed; none is read after it.
    pub failure: Option<Failure>,
}

/// An input that a parser did not stand.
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
    /// What the panic of a parser said and where it was; `None` unless an input is being read.
    static PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Keeps what a panic says of a parser, instead of printing it.
fn catch_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let usual = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            let is_caught = PANIC.with_borrow_mut(|said| {
                said.as_mut().map(|said| *said = panic.to_string()).is_some()
            });
            if !is_caught {
                usual(panic);
            }
        }));
    });
}

/// Reads one input.
///
/// # Errors
/// What was wrong.
pub fn read(target: &Target, input: &[u8], measure: Measure) -> Result<ParsedShape, String> {
    catch_panics();
    PANIC.set(Some(String::new()));
    let mut reading = None;
    let most = measure(&mut || {
        reading = catch_unwind(AssertUnwindSafe(|| (target.read)(input))).ok();
    });
    let said = PANIC.take().unwrap_or_default();
    let reading = reading.ok_or(said)?;
    if most > FREE_BYTES + MOST_TIMES * input.len() as u64 {
        return Err(format!("it took {most} bytes of memory for {} bytes", input.len()));
    }
    Ok(reading)
}

/// Reads inputs that are made from a seed, as long as `goes_on` says so, which is told how many were read.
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

/// Leaves out what is not needed to fail.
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

/// What to fuzz.
#[derive(Clone, Debug, Args)]
pub struct Fuzzing {
    /// Fuzzes the parsers that face the network for so many seconds, instead of running clusters.
    #[arg(long = "fuzz", value_name = "SECONDS", conflicts_with = "input")]
    seconds: Option<u64>,
    /// Fuzzes this one alone.
    #[arg(long = "fuzz-target", value_name = "NAME", value_parser = parse_target)]
    target: Option<&'static Target>,
    /// Reads only this input, in hexadecimal digits.
    #[arg(long = "fuzz-input", value_name = "HEX", requires = "target")]
    input: Option<String>,
}

fn parse_target(name: &str) -> Result<&'static Target, String> {
    targets().find(|target| target.name == name).ok_or_else(|| {
        let names: Vec<&str> = targets().map(|target| target.name).collect();
        format!("there are: {}", names.join(", "))
    })
}

/// The bytes of an input in hexadecimal digits; `None` if they are none.
pub fn parse_hex(digits: &str) -> Option<Vec<u8>> {
    let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok();
    digits.as_bytes().chunks(2).map(byte).collect()
}

impl Fuzzing {
    /// Fuzzes, if that is asked for: from this seed on, on so many threads. Says whether nothing has failed.
    ///
    /// # Errors
    /// What is wrong with the arguments.
    pub fn execute(
        &self,
        (from, threads): (u64, usize),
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
            (Some(_), None, None) => Err("--fuzz-target goes with --fuzz or --fuzz-input".into()),
            (None, _, None) => Ok(None),
        }
    }
}

/// What came of one target.
struct Total {
    target: &'static Target,
    /// The next one.
    seed: u64,
    round: Round,
}

/// Plays seed after seed; a target that has failed is left out from then on.
fn play_all(totals: Vec<Total>, span: Duration, threads: usize, measure: Measure) -> bool {
    let until = Instant::now() + span;
    // However short the time is, each target gets its share.
    let share = span.mul_f64(threads as f64 / totals.len() as f64);
    let totals = Mutex::new(totals);
    let lock = || totals.lock().unwrap_or_else(PoisonError::into_inner);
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
