//! When a store that refuses writes is reopened.

use std::fs::File;

use tempfile::TempDir;

use super::*;

fn refusing(new_bytes: u64, damaged: Option<u64>) -> (TempDir, Monitor) {
    let dir = TempDir::new().expect("a folder");
    let folder = DataFolder::hold(dir.path()).expect("it can be opened");
    let monitor = Monitor::new(&folder).expect("it can be looked at");
    let cause = EngineError::new(&"no room");
    let since = Instant::now() - PATIENCE;
    let broken = Broken { cause, damaged };
    let mut state = monitor.state.lock();
    state.refusal = Some(Outage { since, broken, new_bytes });
    state.sound_trials = SOUND_TRIES;
    drop(state);
    (dir, monitor)
}

/// The log keeps flushed data until all spaces have flushed, so its size overstates the space needed.
#[test]
fn a_log_larger_than_the_free_space_does_not_prevent_reopening() {
    let (dir, monitor) = refusing(1 << 10, None);
    let log = File::create(dir.path().join("000004.log")).expect("a file");
    log.set_len(monitor.free_bytes() * 2).expect("a file may have holes");
    assert!(monitor.reason_to_reopen().is_some());
}

#[test]
fn a_store_is_not_reopened_without_space_for_its_unflushed_data() {
    let (_dir, monitor) = refusing(u64::MAX / 2, None);
    assert!(monitor.reason_to_reopen().is_none());
}

#[test]
fn a_damaged_file_is_replaced_once_there_is_space_to_salvage_it() {
    for (new_bytes, helps) in [(1 << 10, true), (u64::MAX / 2, false)] {
        let (_dir, monitor) = refusing(new_bytes, Some(7));
        monitor.state.lock().sound_trials = 0;
        assert_eq!(monitor.reason_to_reopen().is_some(), helps, "{new_bytes}");
    }
}
