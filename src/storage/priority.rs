//! The priority of threads that work for no client: repair, streams, flushes and compactions.

/// How much is added to the niceness of threads that serve requests (nice(2)). When requests keep all
/// processors busy, ten such threads share as much time as one that serves requests: they give way, and
/// still make progress.
const NICE: i32 = 10;

/// The priority of threads that give way to the calling one.
pub fn below_this_thread() -> i32 {
    const LEAST: i32 = 19;
    let now = rustix::process::getpriority_process(None).unwrap_or_default();
    (now + NICE).min(LEAST)
}

/// Sets the priority of the calling thread and of those that it will start. The value is absolute, since
/// threads inherit it: differences would add up. Outside Linux, a priority belongs to the whole process and
/// is left alone.
pub fn take(priority: i32, what: &str) {
    if cfg!(target_os = "linux")
        && let Err(error) = rustix::process::setpriority_process(None, priority)
    {
        tracing::warn!(%error, "{what} run at the priority of requests");
    }
}
