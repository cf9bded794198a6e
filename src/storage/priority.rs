//! The priority of background threads: repair, streams, flushes and compactions.

/// The niceness of background threads relative to request threads (nice(2)). When all processors are busy, ten
/// background threads together get as much time as one request thread. So they yield, but still make progress.
const NICE: i32 = 10;

/// The niceness for background threads, relative to the calling thread.
pub fn below_this_thread() -> i32 {
    const LEAST: i32 = 19;
    let now = rustix::process::getpriority_process(None).unwrap_or_default();
    (now + NICE).min(LEAST)
}

/// Sets the niceness of the calling thread and of the threads that it will start. The value is absolute: threads
/// inherit their niceness, so relative changes would add up. Does nothing outside Linux, where the priority applies to
/// the whole process.
pub fn take(priority: i32, what: &str) {
    if cfg!(target_os = "linux")
        && let Err(error) = rustix::process::setpriority_process(None, priority)
    {
        tracing::warn!(%error, "{what} run at the priority of requests");
    }
}
