//! What the simulator itself must hold: the same seed gives the same run, and bugs are found. And a short run of
//! what fuzzes the parsers. `starling-sim` checks that no seed fails.

mod determinism;
mod editors;
mod exact_plots;
mod finders;
mod followers;
mod levels;
mod parsers;
mod planted_bugs;
mod sessions;
mod sites;
