//! Tests of the simulator itself: the same seed gives the same run, and planted bugs are found. Also fuzzes the parsers
//! briefly, and checks with a few seeds of each family that its clients get work done. The step `seeds` checks that no
//! seed fails.

mod determinism;
mod editors;
mod exact_plots;
mod families;
mod finders;
mod followers;
mod growth;
mod levels;
mod parsers;
mod planted_bugs;
mod sessions;
mod sick_nodes;
mod sites;
