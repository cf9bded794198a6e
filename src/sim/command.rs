//! The `starling-sim` command: runs, traces and shrinks seeds, and fuzzes parsers.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::atomic::{AtomicUsize, Ordering};

use clap::Parser;
use clap::builder::PossibleValuesParser;
use indicatif::{HumanDuration, ProgressBar, ProgressStyle};
use parking_lot::Mutex;

use super::families::{FAMILIES, Family, Simulated};
use super::levels;
use super::run::{Options, RunOutcome};
use super::scenario::Scenario;
use super::shrink::shrink;
use super::trace::Detail;
use super::world::Selection;
use starling_fuzz::{Fuzzing, Measure};
use starling_node::PlantedBug;

/// Simulates whole clusters with faults, generated from seeds, and checks their guarantees.
#[derive(Clone, Debug, Parser)]
#[command(name = "starling-sim", version)]
pub struct Arguments {
    /// How many seeds to run.
    #[arg(long, default_value_t = 100, conflicts_with = "seed")]
    seeds: u64,
    /// The first seed to run.
    #[arg(long, default_value_t = 0, conflicts_with = "seed")]
    from: u64,
    /// Runs seeds of this family, and counts --from from its first seed. With all, --seeds is the number of ordinary
    /// seeds, and each other family runs fewer.
    #[arg(long, value_name = "NAME", value_parser = family_names(), conflicts_with_all = ["seed", "exact", "sites", "levels"])]
    family: Option<String>,
    /// Also runs the seeds in this file: one per line, and # begins a comment.
    #[arg(long, value_name = "FILE", conflicts_with = "seed")]
    file: Option<PathBuf>,
    /// Runs only this seed.
    #[arg(long)]
    seed: Option<u64>,
    /// Simulates an exact bucket instead of ordinary buckets.
    #[arg(long, conflicts_with_all = ["shrink", "levels", "only_faults", "only_actions", "only_steps"])]
    exact: bool,
    /// Simulates two or three sites that share buckets, instead of one cluster.
    #[arg(long, conflicts_with_all = ["exact", "shrink", "levels", "only_faults", "only_actions", "only_steps"])]
    sites: bool,
    /// Prints the timeline of the run.
    #[arg(long, requires = "seed")]
    trace: bool,
    /// Prints every message and batch too.
    #[arg(long, requires = "trace")]
    messages: bool,
    /// Looks for fewer faults and operations that still fail.
    #[arg(long, requires = "seed")]
    shrink: bool,
    /// Injects only these faults: comma-separated numbers, or an empty string for none.
    #[arg(long, value_name = "LIST", requires = "seed")]
    only_faults: Option<String>,
    /// Runs only these operator actions: comma-separated numbers, or an empty string for none.
    #[arg(long, value_name = "NUMBERS")]
    only_actions: Option<String>,
    /// Runs only these client steps: comma-separated, each as client.step.
    #[arg(long, value_name = "LIST", requires = "seed")]
    only_steps: Option<String>,
    /// Plants a known bug in every node, to check that the simulator finds it.
    #[arg(long, value_name = "NAME", value_parser = parse_bug)]
    bug: Option<PlantedBug>,
    /// Prints the trace hash of each run. Equal hashes show that two builds behaved identically.
    #[arg(long, conflicts_with = "seed")]
    hashes: bool,
    /// Measures the effects of N, R and W, with --seeds runs per figure, and prints a Markdown table.
    #[arg(long, conflicts_with_all = ["seed", "file", "hashes", "bug", "only_actions", "threads"])]
    levels: bool,
    /// The number of threads that run seeds. The default is one per core.
    #[arg(long)]
    threads: Option<usize>,
    #[command(flatten)]
    fuzz: Fuzzing,
}

/// The maximum number of runs while shrinking.
const SHRINK_RUNS: usize = 400;

/// The value of `--family` that selects every family.
const ALL_FAMILIES: &str = "all";

/// Runs the command. The exit code says whether any property was violated.
pub fn execute(arguments: &Arguments, measure: Measure) -> ExitCode {
    let fuzzed = arguments.fuzz.execute(arguments.from, arguments.threads(), measure);
    let outcome = fuzzed.and_then(|fuzzed| match (fuzzed, arguments.seed) {
        (Some(is_good), _) => Ok(is_good),
        (None, Some(seed)) if arguments.shrink => show_shrunk(seed, arguments),
        (None, Some(seed)) => show_one(seed, arguments),
        (None, None) if arguments.levels => {
            show_levels(arguments);
            Ok(true)
        }
        (None, None) => run_many(arguments),
    });
    match outcome {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(message) => {
            eprintln!("starling-sim: {message}");
            ExitCode::from(2)
        }
    }
}

/// Prints the rows as they are measured.
fn show_levels(arguments: &Arguments) {
    let seeds = arguments.from..arguments.from.saturating_add(arguments.seeds);
    println!("{}", levels::HEAD);
    let mut fewest = usize::MAX;
    for row in levels::ROWS {
        let row = levels::measure(row, &seeds);
        println!("{row}");
        fewest = fewest.min(row.calm.reads).min(row.failures.reads);
    }
    println!(
        "\n{} runs per figure; each share is based on at least {fewest} reads",
        arguments.seeds
    );
}

fn family_names() -> PossibleValuesParser {
    PossibleValuesParser::new(FAMILIES.iter().map(|family| family.name).chain([ALL_FAMILIES]))
}

fn parse_bug(name: &str) -> Result<PlantedBug, String> {
    let all = || {
        PlantedBug::ALL
            .into_iter()
            .chain(PlantedBug::OF_CHANGES)
            .chain(PlantedBug::OF_DOCUMENTS)
            .chain([
                PlantedBug::UndoNeverYields,
                PlantedBug::TouchRanksAsNew,
                PlantedBug::HandoverNotAwaited,
            ])
            .chain([PlantedBug::RoundSharesProbe, PlantedBug::ClockNotOutvoted])
            .chain(PlantedBug::OF_INDEXES)
            .chain(PlantedBug::OF_UNIQUE_INDEXES)
            .chain(PlantedBug::OF_SESSIONS)
            .chain(PlantedBug::OF_EXACT_SESSIONS)
            .chain(PlantedBug::OF_EXACT_BUCKETS)
            .chain(PlantedBug::OF_EXACT_PLOTS)
            .chain(PlantedBug::OF_SICK_NODES)
            .chain(PlantedBug::OF_SITES)
    };
    let known = all().find(|bug| format!("{bug:?}") == name);
    known.ok_or_else(|| {
        let names: Vec<String> = all().map(|bug| format!("{bug:?}")).collect();
        format!("valid names: {}", names.join(", "))
    })
}

impl Arguments {
    fn threads(&self) -> usize {
        let cores = || std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
        self.threads.unwrap_or_else(cores).max(1)
    }

    const fn simulated(&self) -> Simulated {
        match (self.exact, self.sites) {
            (true, _) => Simulated::ExactBucket,
            (_, true) => Simulated::Sites,
            _ => Simulated::Cluster,
        }
    }

    /// The seeds that `--seeds`, `--from` and `--family` select.
    fn new_seeds(&self) -> Vec<(Simulated, u64)> {
        let Some(name) = &self.family else {
            let seeds = (0..self.seeds).map(|i| (self.simulated(), self.from.wrapping_add(i)));
            return seeds.collect();
        };
        let count = |family: &Family| match name.as_str() {
            ALL_FAMILIES => family.count_beside(self.seeds),
            name if name == family.name => self.seeds,
            _ => 0,
        };
        let seeds = FAMILIES.iter().flat_map(|family| {
            let seeds = family.seeds(self.from).take(count(family) as usize);
            seeds.map(|seed| (family.simulated, seed))
        });
        seeds.collect()
    }

    fn options(&self) -> Result<Options, String> {
        let detail = match (self.trace, self.messages) {
            (_, true) => Detail::Everything,
            (true, false) => Detail::Timeline,
            (false, false) => Detail::Hash,
        };
        let faults =
            self.only_faults.as_deref().map(|list| each(list, parse_number)).transpose()?;
        let steps = self.only_steps.as_deref().map(|list| each(list, parse_step)).transpose()?;
        let actions =
            self.only_actions.as_deref().map(|list| each(list, parse_number)).transpose()?;
        Ok(Options { only: Selection { faults, steps, actions }, bug: self.bug, detail })
    }
}

fn each<T>(list: &str, parse: impl Fn(&str) -> Option<T>) -> Result<Vec<T>, String> {
    let parts = list.split(',').filter(|part| !part.is_empty());
    let parsed = parts.map(|part| parse(part).ok_or_else(|| format!("{part:?} is not valid here")));
    parsed.collect()
}

fn parse_number(text: &str) -> Option<usize> {
    text.parse().ok()
}

fn parse_step(text: &str) -> Option<(usize, usize)> {
    let (client, step) = text.split_once('.')?;
    Some((client.parse().ok()?, step.parse().ok()?))
}

fn show_one(seed: u64, arguments: &Arguments) -> Result<bool, String> {
    let options = arguments.options()?;
    let outcome = arguments.simulated().run(seed, &options);
    if arguments.trace {
        if !arguments.exact && !arguments.sites {
            println!("{}", describe(&Scenario::from_seed(seed)));
        }
        print!("{}", outcome.traced.text);
    }
    report(arguments.simulated(), seed, &outcome, &options);
    println!(
        "seed {seed}: {} operations, {} of them answered; {} events; trace {:016x}",
        outcome.operations, outcome.succeeded, outcome.traced.events, outcome.traced.hash
    );
    Ok(outcome.is_good())
}

fn describe(scenario: &Scenario) -> String {
    let faults = scenario.faults.iter().enumerate();
    let faults: Vec<String> = faults.map(|(i, fault)| format!("  {i:>2}  {fault}")).collect();
    let actions = scenario.operators.iter().enumerate();
    let actions: Vec<String> = actions.map(|(i, planned)| format!("  {i:>2}  {planned}")).collect();
    format!(
        "seed {}: {} nodes, N={}, {} partitions, durability {:?}, {} clients, {} steps\n{:?}\nfaults:\n{}\noperators:\n{}",
        scenario.seed,
        scenario.nodes,
        scenario.replication_factor,
        scenario.partitions,
        scenario.durability,
        scenario.clients.len(),
        scenario.operations(),
        scenario.weather,
        faults.join("\n"),
        actions.join("\n")
    )
}

fn show_shrunk(seed: u64, arguments: &Arguments) -> Result<bool, String> {
    let options = arguments.options()?;
    let bar = ProgressBar::new_spinner();
    let mut on = |faults: usize, steps: usize| {
        bar.set_message(format!("{faults} faults and {steps} steps are left"));
        bar.tick();
    };
    let shrunk = shrink(seed, &options, SHRINK_RUNS, &mut on);
    bar.finish_and_clear();
    let Some(shrunk) = shrunk else {
        println!("seed {seed} breaks nothing");
        return Ok(true);
    };
    report(Simulated::Cluster, seed, &shrunk.outcome, &Options { only: shrunk.only, ..options });
    println!("shrunk in {} runs", shrunk.runs);
    Ok(false)
}

/// Prints the violations, and the command that reproduces them.
fn report(simulated: Simulated, seed: u64, outcome: &RunOutcome, options: &Options) {
    for violation in &outcome.violations {
        println!("\nseed {seed} breaks {}:\n{}", violation.property, violation.text);
    }
    if !outcome.is_good() {
        println!("\nto see it again:\n  {}", command(simulated, seed, options));
    }
}

fn command(simulated: Simulated, seed: u64, Options { only, bug, .. }: &Options) -> String {
    let mut command = format!("cargo sim --seed {seed} --trace");
    command.push_str(match simulated {
        Simulated::Cluster => "",
        Simulated::ExactBucket => " --exact",
        Simulated::Sites => " --sites",
    });
    if let Some(bug) = bug {
        command.push_str(&format!(" --bug {bug:?}"));
    }
    if let Some(actions) = &only.actions {
        let actions: Vec<String> = actions.iter().map(usize::to_string).collect();
        command.push_str(&format!(" --only-actions '{}'", actions.join(",")));
    }
    if let Some(faults) = &only.faults {
        let faults: Vec<String> = faults.iter().map(usize::to_string).collect();
        command.push_str(&format!(" --only-faults '{}'", faults.join(",")));
    }
    if let Some(steps) = &only.steps {
        let steps: Vec<String> = steps.iter().map(|(c, s)| format!("{c}.{s}")).collect();
        command.push_str(&format!(" --only-steps '{}'", steps.join(",")));
    }
    command
}

/// The totals of many runs.
#[derive(Default)]
struct Total {
    failed: Vec<u64>,
    operations: usize,
    virtual_ms: u64,
    hashes: BTreeMap<(Simulated, u64), u64>,
}

fn run_many(arguments: &Arguments) -> Result<bool, String> {
    let options = arguments.options()?;
    let recorded = arguments.file.as_deref().map(read_seeds).transpose()?;
    let recorded = recorded.into_iter().flatten().map(|seed| (arguments.simulated(), seed));
    let seeds: Vec<(Simulated, u64)> = recorded.chain(arguments.new_seeds()).collect();
    let threads = arguments.threads();
    let bar = ProgressBar::new(seeds.len() as u64);
    let style = "{bar:40} {pos}/{len} seeds, {per_sec}, {eta} left {msg}";
    bar.set_style(ProgressStyle::with_template(style).expect("a valid template"));
    let total = play_all(&seeds, arguments, &options, &bar);
    bar.finish_and_clear();
    let seconds = bar.elapsed().as_secs_f64().max(0.001);
    if arguments.hashes {
        total.hashes.iter().for_each(|((_, seed), hash)| println!("{seed} {hash:016x}"));
    }
    println!(
        "{} seeds in {} ({:.1} seeds/s on {threads} threads): {} operations, {} of virtual time",
        seeds.len(),
        HumanDuration(bar.elapsed()),
        seeds.len() as f64 / seconds,
        total.operations,
        HumanDuration(std::time::Duration::from_millis(total.virtual_ms)),
    );
    match total.failed.as_slice() {
        [] => println!("no property was broken"),
        failed => println!("{} seeds failed: {failed:?}", failed.len()),
    }
    Ok(total.failed.is_empty())
}

/// Runs every seed; failures are printed as they come.
fn play_all(
    seeds: &[(Simulated, u64)],
    arguments: &Arguments,
    options: &Options,
    bar: &ProgressBar,
) -> Total {
    let next = AtomicUsize::new(0);

    let total = Mutex::new(Total::default());
    std::thread::scope(|scope| {
        for _ in 0..arguments.threads() {
            scope.spawn(|| {
                while let Some(&(simulated, seed)) = seeds.get(next.fetch_add(1, Ordering::Relaxed))
                {
                    let outcome = simulated.run(seed, options);
                    let mut total = total.lock();
                    total.operations += outcome.operations;
                    total.virtual_ms += outcome.virtual_ms;
                    total.hashes.insert((simulated, seed), outcome.traced.hash);
                    if !outcome.is_good() {
                        total.failed.push(seed);
                        total.failed.sort_unstable();
                        bar.set_message(format!("({} failed)", total.failed.len()));
                        bar.suspend(|| report(simulated, seed, &outcome, options));
                    }
                    drop(total);
                    bar.inc(1);
                }
            });
        }
    });

    total.into_inner()
}

fn read_seeds(file: &Path) -> Result<Vec<u64>, String> {
    let text = std::fs::read_to_string(file)
        .map_err(|error| format!("{} can't be read: {error}", file.display()))?;
    let lines = text.lines().map(|line| line.split('#').next().unwrap_or("").trim());
    let numbers = lines.filter(|line| !line.is_empty());
    let parsed = numbers.map(|line| {
        line.parse().map_err(|_| format!("{}: {line:?} is not a seed", file.display()))
    });
    parsed.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_that_replays_a_failure_has_its_bug_and_quotes_empty_lists() {
        let arguments = Arguments::parse_from(["sim", "--bug", "EarlyAcknowledgement"]);
        let only = Selection { steps: Some(Vec::new()), ..Selection::default() };
        assert_eq!(
            command(Simulated::Cluster, 7, &Options { only, ..arguments.options().unwrap() }),
            "cargo sim --seed 7 --trace --bug EarlyAcknowledgement --only-steps ''"
        );
    }
}
