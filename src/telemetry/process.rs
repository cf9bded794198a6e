//! Process metrics, read from `/proc` at each scrape. They have Prometheus' standard names, with the prefix
//! `starling_`.

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use rustix::param::{clock_ticks_per_second, page_size};

use super::samples::{Sample, encode_samples};

/// Collects memory, processor time, open files and start time. Reports nothing on systems without `/proc`.
#[derive(Debug)]
pub(super) struct ProcessCollector;

impl Collector for ProcessCollector {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        let samples = [cpu(), memory(), virtual_memory(), started(), open_files(), max_files()];
        encode_samples(&samples.into_iter().flatten().collect::<Vec<_>>(), encoder)
    }
}

/// Reads a field of `/proc/self/stat`, numbered from 1 as in proc(5). Field 2 is a name that may contain spaces and
/// parentheses, so counting resumes after the last `)`.
fn stat_field(number: usize) -> Option<f64> {
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    let (_, after_name) = stat.rsplit_once(')')?;
    after_name.split_ascii_whitespace().nth(number - 3)?.parse().ok()
}

fn cpu() -> Option<Sample> {
    let ticks = stat_field(14)? + stat_field(15)?;
    let seconds = ticks / clock_ticks_per_second() as f64;
    Some(Sample::counter("process_cpu_seconds", "Processor time used", seconds))
}

fn memory() -> Option<Sample> {
    let bytes = stat_field(24)? * page_size() as f64;
    Some(Sample::gauge("process_resident_memory_bytes", "Memory in use", bytes))
}

fn virtual_memory() -> Option<Sample> {
    Some(Sample::gauge("process_virtual_memory_bytes", "Address space in use", stat_field(23)?))
}

fn started() -> Option<Sample> {
    let system = std::fs::read_to_string("/proc/stat").ok()?;
    let boot: f64 = system.lines().find_map(|line| line.strip_prefix("btime "))?.parse().ok()?;
    let since_boot = stat_field(22)? / clock_ticks_per_second() as f64;
    let help = "When the process started, in seconds since 1970";
    Some(Sample::gauge("process_start_time_seconds", help, boot + since_boot))
}

fn open_files() -> Option<Sample> {
    let count = std::fs::read_dir("/proc/self/fd").ok()?.count();
    Some(Sample::gauge("process_open_fds", "Open files and sockets", count as f64))
}

fn max_files() -> Option<Sample> {
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current?;
    Some(Sample::gauge("process_max_fds", "Most open files and sockets allowed", limit as f64))
}
