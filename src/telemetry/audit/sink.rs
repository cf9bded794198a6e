//! Writes the audit log on a separate thread. A full or hanging disk loses log lines, but never blocks clients' writes.

use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use tokio::sync::Notify;

/// How many bytes of lines may wait for the disk. Further lines are lost.
const MAX_WAITING_BYTES: usize = 16 << 20;

/// How long the thread gathers lines after each write. Waking the thread for every line would cost more than writing
/// the line.
const GATHER: Duration = Duration::from_millis(10);

/// The handle of the writer thread. After it is dropped, the thread writes the remaining lines and exits.
#[derive(Debug)]
pub(super) struct AuditSink(Arc<AuditQueue>);

#[derive(Debug, Default)]
struct AuditQueue {
    state: Mutex<QueueState>,
    changed: Condvar,
    /// The thread has written its last line.
    ended: Notify,
}

#[derive(Debug, Default)]
struct QueueState {
    waiting: Vec<u8>,
    /// The thread sleeps until it is woken.
    is_idle: bool,
    must_reopen: bool,
    is_closed: bool,
    written_lines: u64,
    lost_lines: u64,
}

impl AuditSink {
    /// Appends to a file, or to stderr.
    pub(super) fn open(path: Option<PathBuf>) -> io::Result<Self> {
        let file = path.map(|path| open_file(&path).map(|file| (path, file))).transpose()?;
        let queue = Arc::new(AuditQueue::default());
        let shared = Arc::clone(&queue);
        let output = AuditOutput { file, has_failed: false };
        std::thread::Builder::new().name("audit".into()).spawn(move || shared.write_to(output))?;
        Ok(Self(queue))
    }

    pub(super) fn push(&self, line: &[u8]) {
        let mut state = self.0.state.lock();
        if state.waiting.len() + line.len() > MAX_WAITING_BYTES {
            state.lost_lines += 1;
            return;
        }
        state.waiting.extend_from_slice(line);
        if std::mem::take(&mut state.is_idle) {
            self.0.changed.notify_one();
        }
    }

    pub(super) fn reopen(&self) {
        self.0.state.lock().must_reopen = true;
        self.0.changed.notify_one();
    }

    pub(super) async fn close(&self, within: Duration) {
        self.0.close();
        if tokio::time::timeout(within, self.0.ended.notified()).await.is_err() {
            tracing::error!("the last lines of the audit log were not written in time");
        }
    }

    /// The number of lines for each outcome.
    pub(super) fn counts(&self) -> [(&'static str, u64); 2] {
        let state = self.0.state.lock();
        [("written", state.written_lines), ("lost", state.lost_lines)]
    }
}

impl Drop for AuditSink {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl AuditQueue {
    fn close(&self) {
        self.state.lock().is_closed = true;
        self.changed.notify_one();
    }

    fn write_to(&self, mut output: AuditOutput) {
        let mut lines = Vec::new();
        let mut state = self.state.lock();
        loop {
            while state.waiting.is_empty() && !state.must_reopen {
                if state.is_closed {
                    return self.ended.notify_one();
                }
                state.is_idle = true;
                self.changed.wait(&mut state);
            }
            std::mem::swap(&mut lines, &mut state.waiting);
            let must_reopen = std::mem::take(&mut state.must_reopen);
            drop(state);
            if must_reopen {
                output.reopen();
            }
            let is_written = output.write(&lines);
            let count = memchr::memchr_iter(b'\n', &lines).count() as u64;
            lines.clear();
            state = self.state.lock();
            *(if is_written { &mut state.written_lines } else { &mut state.lost_lines }) += count;
            self.changed.wait_while_for(&mut state, |state| !state.is_closed, GATHER);
        }
    }
}

struct AuditOutput {
    /// `None`: stderr.
    file: Option<(PathBuf, File)>,
    /// The last write failed, perhaps in the middle of a line.
    has_failed: bool,
}

impl AuditOutput {
    fn reopen(&mut self) {
        let Some((path, file)) = &mut self.file else { return };
        match open_file(path) {
            Ok(reopened) => *file = reopened,
            Err(error) => {
                tracing::error!(%error, "could not reopen the audit log; still writing to the old file")
            }
        }
    }

    /// Returns whether all lines were written.
    fn write(&mut self, lines: &[u8]) -> bool {
        let end_of_torn_line: &[u8] = if self.has_failed { b"\n" } else { b"" };
        let written = match &mut self.file {
            _ if lines.is_empty() => return true,
            Some((_, file)) => {
                file.write_all(end_of_torn_line).and_then(|()| file.write_all(lines))
            }
            None => io::stderr().lock().write_all(lines),
        };
        match (&written, self.has_failed) {
            (Err(error), false) => {
                tracing::error!(%error, "the audit log can't be written; lines are lost")
            }
            (Ok(()), true) => tracing::info!("the audit log is writable again"),
            _ => {}
        }
        self.has_failed = written.is_err();
        written.is_ok()
    }
}

fn open_file(path: &Path) -> io::Result<File> {
    let opened = OpenOptions::new().append(true).create(true).mode(0o600).open(path);
    opened.map_err(|error| {
        io::Error::new(error.kind(), format!("can't open {}: {error}", path.display()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATIENCE: Duration = Duration::from_secs(60);

    #[tokio::test]
    async fn closing_writes_all_lines_in_their_order() {
        let dir = tempfile::tempdir().expect("a folder");
        let sink = AuditSink::open(Some(dir.path().join("audit"))).expect("opened");
        let lines: Vec<String> = (0..10_000).map(|i| format!("{i}\n")).collect();
        lines.iter().for_each(|line| sink.push(line.as_bytes()));
        sink.close(PATIENCE).await;
        assert_eq!(
            std::fs::read_to_string(dir.path().join("audit")).expect("readable"),
            lines.concat()
        );
        assert_eq!(sink.counts(), [("written", 10_000), ("lost", 0)]);
    }

    #[tokio::test]
    async fn lines_that_find_no_room_are_counted_as_lost() {
        let sink = AuditSink::open(Some("/dev/full".into())).expect("opened");
        sink.push(b"for a full disk\n");
        sink.push(&vec![b'x'; MAX_WAITING_BYTES + 1]);
        sink.close(PATIENCE).await;
        assert_eq!(sink.counts(), [("written", 0), ("lost", 2)]);
    }
}
