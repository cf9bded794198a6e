//! Shrinks a failing run to fewer faults and operations that still violate the same property.

use super::run::{Options, RunOutcome, run};
use super::scenario::Scenario;
use super::world::Selection;

/// The result of shrinking.
#[derive(Clone, Debug)]
pub struct Shrunk {
    /// The faults and steps that still cause the failure.
    pub only: Selection,
    /// The outcome of the shrunk run.
    pub outcome: RunOutcome,
    /// The number of runs tried.
    pub runs: usize,
}

/// A progress callback. It receives the numbers of remaining faults and steps.
pub type OnProgress<'a> = &'a mut dyn FnMut(usize, usize);

/// Shrinks a failing run in at most `most_runs` attempts. Returns `None` if the run does not fail.
pub fn shrink(
    seed: u64,
    options: &Options,
    most_runs: usize,
    on: OnProgress<'_>,
) -> Option<Shrunk> {
    let scenario = Scenario::from_seed(seed);
    let first = run(scenario.clone(), options);
    let property = first.violations.first()?.property;
    let steps = scenario
        .clients
        .iter()
        .enumerate()
        .flat_map(|(client, plan)| (0..plan.steps.len()).map(move |step| (client, step)));
    let faults: Vec<usize> = (0..scenario.faults.len()).collect();
    let faults = options.only.faults.clone().unwrap_or(faults);
    let actions: Vec<usize> = (0..scenario.operators.len()).collect();
    let actions = options.only.actions.clone().unwrap_or(actions);
    let steps = options.only.steps.clone().unwrap_or_else(|| steps.collect());
    let mut shrinking = Shrinking {
        scenario,
        options: options.clone(),
        property,
        faults,
        steps,
        actions,
        outcome: first,
        runs: 1,
        most_runs,
    };
    shrinking.shrink(on);
    let only = shrinking.selection();
    Some(Shrunk { only, outcome: shrinking.outcome, runs: shrinking.runs })
}

struct Shrinking {
    scenario: Scenario,
    options: Options,
    property: &'static str,
    faults: Vec<usize>,
    steps: Vec<(usize, usize)>,
    actions: Vec<usize>,
    outcome: RunOutcome,
    runs: usize,
    most_runs: usize,
}

impl Shrinking {
    /// Removes ever smaller chunks while the run still fails (Zeller, Hildebrandt, *Simplifying and Isolating
    /// Failure-Inducing Input*, 2002).
    fn shrink(&mut self, on: OnProgress<'_>) {
        let mut size = self.steps.len().max(self.faults.len()).div_ceil(2);
        while size > 0 && self.runs < self.most_runs {
            self.faults = self.without_parts(self.faults.clone(), size, |this, faults| {
                this.still_fails(Selection { faults: Some(faults), ..this.selection() })
            });
            self.actions = self.without_parts(self.actions.clone(), size, |this, actions| {
                this.still_fails(Selection { actions: Some(actions), ..this.selection() })
            });
            self.steps = self.without_parts(self.steps.clone(), size, |this, steps| {
                this.still_fails(Selection { steps: Some(steps), ..this.selection() })
            });
            on(self.faults.len(), self.steps.len());
            size /= 2;
        }
    }

    fn without_parts<T: Clone>(
        &mut self,
        mut all: Vec<T>,
        size: usize,
        mut still_fails: impl FnMut(&mut Self, Vec<T>) -> bool,
    ) -> Vec<T> {
        let mut at = 0;
        while at < all.len() && self.runs < self.most_runs {
            let end = (at + size).min(all.len());
            let less: Vec<T> = all[..at].iter().chain(&all[end..]).cloned().collect();
            if still_fails(self, less.clone()) {
                all = less;
            } else {
                at = end;
            }
        }
        all
    }

    /// The remaining parts of the scenario.
    fn selection(&self) -> Selection {
        Selection {
            faults: Some(self.faults.clone()),
            steps: Some(self.steps.clone()),
            actions: Some(self.actions.clone()),
        }
    }

    fn still_fails(&mut self, only: Selection) -> bool {
        self.runs += 1;
        let options = Options { only, ..self.options.clone() };
        let outcome = run(self.scenario.clone(), &options);
        let fails = outcome.violations.iter().any(|broken| broken.property == self.property);
        if fails {
            self.outcome = outcome;
        }
        fails
    }
}
