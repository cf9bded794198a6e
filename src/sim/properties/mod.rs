//! Checks the properties in the table of correctness, section 9. Each check has its own file.
//!
//! These checks use the recorded history. Other checks need a running world, so `phases.rs` runs them: convergence,
//! quiescence, hash trees, drained hints and bounds (P7, P9 to P11), and the change feed (P15).

mod linearizable_registers;
mod one_process_a_directory;
mod p01_no_acknowledged_write_lost;
mod p02_quorum_visibility;
mod p03_monotonic_quorum_reads;
mod p04_no_resurrection;
mod p05_no_false_supersession;
mod p06_no_false_sibling;
mod p08_one_history_of_states;
mod p10_hints_drain;
mod p12_one_dot_one_value;
mod p13_done_once;
mod p14_whole_lists;
pub(super) mod p15_latest_states;
mod p16_truthful_failures;
pub(super) mod p17_merged_documents;
pub(super) mod p18_whole_queries;
pub(super) mod p20_equal_sites;
pub(super) mod p21_narrow_conditions;
pub(super) mod p22_clients_win;

use super::evidence::{Evidence, Violation};
use super::observer::Observer;

/// Checks the recorded history against all properties.
pub(crate) fn check(evidence: &Evidence, observer: &Observer) -> Vec<Violation> {
    let by_key = [
        p01_no_acknowledged_write_lost::check,
        p02_quorum_visibility::check,
        p03_monotonic_quorum_reads::check,
        p04_no_resurrection::check,
        p05_no_false_supersession::check,
        p06_no_false_sibling::check,
        linearizable_registers::check,
        p13_done_once::check,
        p16_truthful_failures::check,
    ];
    let mut violations = Vec::new();
    for key in &evidence.keys {
        for check in by_key {
            check(key, evidence.promises, &mut violations);
        }
    }
    p04_no_resurrection::check_purged(evidence, observer, &mut violations);
    p08_one_history_of_states::check(observer, &mut violations);
    p10_hints_drain::check(observer, &mut violations);
    p12_one_dot_one_value::check(evidence, observer, &mut violations);
    p14_whole_lists::check(evidence, &mut violations);
    one_process_a_directory::check(observer, &mut violations);
    violations
}

/// Checks one site's final records against the requests and mints of all sites.
pub(crate) fn check_across_sites(evidence: &Evidence) -> Vec<Violation> {
    let mut violations = Vec::new();
    for key in &evidence.keys {
        p01_no_acknowledged_write_lost::check(key, evidence.promises, &mut violations);
        p04_no_resurrection::check_finals(key, evidence.promises, &mut violations);
        p05_no_false_supersession::check(key, evidence.promises, &mut violations);
        p06_no_false_sibling::check(key, evidence.promises, &mut violations);
    }
    violations
}

/// Checks one site's disks and requests, with the mints of all sites. Consistency levels count only the local site.
pub(crate) fn check_within_site(evidence: &Evidence, observer: &Observer) -> Vec<Violation> {
    let mut violations = Vec::new();
    for key in &evidence.keys {
        p02_quorum_visibility::check(key, evidence.promises, &mut violations);
        p04_no_resurrection::check(key, evidence.promises, &mut violations);
    }
    p04_no_resurrection::check_purged(evidence, observer, &mut violations);
    p08_one_history_of_states::check(observer, &mut violations);
    p12_one_dot_one_value::check(evidence, observer, &mut violations);
    violations
}
