//! Runs of several sites: two or three worlds with one clock and one history (correctness, section 19).
//!
//! ```text
//! network      carries calls between sites, and delays, loses or holds them
//! deployment   the worlds, and the operators who join and remove sites
//! faulty       a run with clients and random faults
//! visits       the site of each request, and the checks that need it
//! plots        scripted situations that random runs seldom reach; `stage` has their steps
//! ```

pub(super) mod deployment;
mod faulty;
mod network;
mod plots;
mod stage;
mod visits;

pub use self::plots::{PLOT_COUNT, plot_against};
use crate::run::{Options, RunOutcome, guarded};
use crate::scenario::PLOTS_FROM;

/// Runs one seed. Starting at [`PLOTS_FROM`], seeds cycle through the scripted plots.
pub fn run(seed: u64, options: &Options) -> RunOutcome {
    guarded(|| match seed {
        ..PLOTS_FROM => faulty::run(seed, options),
        PLOTS_FROM.. => plots::run(seed, options),
    })
}

/// The name by which all sites know this site.
pub(super) fn name_of(site: usize) -> &'static str {
    ["a", "b", "c"][site]
}
