//! Data of earlier releases stays readable.

mod backups;
mod contents;
mod directories;
mod histories;
mod interrupted;
mod old_peers;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use serde_json::Value;

use crate::cluster::Cluster;
use crate::ports::Port;

/// See `tests/fixtures/README.md`.
pub(crate) const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures");

pub(crate) fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a folder");
    for entry in fs::read_dir(from).expect("it is there") {
        let entry = entry.expect("readable");
        fs::copy(entry.path(), to.join(entry.file_name())).expect("there is room for it");
    }
}

/// The files that a script in `tests/fixtures` created by running an earlier release.
struct Fixture {
    folder: PathBuf,
    /// The contents of `given.json`: contexts, a cursor and change feed positions that the old release returned, the
    /// nodes' ports, and the time at which the nodes were killed.
    given: Value,
}

impl Fixture {
    fn named(name: &str) -> Self {
        let folder = Path::new(FIXTURES).join(name);
        let given = fs::read(folder.join("given.json")).expect("it is there");
        Self { folder, given: serde_json::from_slice(&given).expect("JSON") }
    }

    /// The text that a JSON Pointer names in `given.json`.
    fn text(&self, pointer: &str) -> &str {
        self.given.pointer(pointer).and_then(Value::as_str).expect(pointer)
    }

    /// Variables that set a process's clock to a minute after the fixture was written. Hints, cursors and values
    /// expire, so the tests would otherwise depend on the date.
    #[expect(clippy::disallowed_methods, reason = "the shift is counted from the real clock")]
    fn clock(&self, cluster: &Cluster) -> [(&'static str, PathBuf); 2] {
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).expect("after 1970");
        let shift =
            self.given["ended"].as_i64().expect("seconds") + 60 - now.as_secs().cast_signed();
        [
            ("LD_PRELOAD", cluster.compile_library("shifted_clock")),
            ("CLOCK_SHIFT", shift.to_string().into()),
        ]
    }

    /// Configures nodes on copies of the fixture's data directories, without starting them.
    async fn cluster(&self) -> Cluster {
        let ports: Vec<u16> =
            serde_json::from_value(self.given["peer_ports"].clone()).expect("ports");
        let mut cluster = Cluster::planned(ports.len(), "");
        for (node, port) in cluster.nodes.iter_mut().zip(ports) {
            node.peer = Port::numbered(port).await;
            copy(&self.folder.join(&node.id), &node.data_dir());
        }
        // Another site knows this address.
        if let Some(port) = self.given["http_ports"][0].as_u64() {
            cluster.nodes[0].http = Port::numbered(port.try_into().expect("a port")).await;
        }
        for i in 0..cluster.nodes.len() {
            cluster.write_settings(i, "");
        }
        cluster
    }
}

async fn launch(cluster: &mut Cluster, nodes: &[usize], clock: &[(&str, PathBuf); 2]) {
    let variables = clock.each_ref().map(|(name, value)| (*name, value.as_path()));
    nodes.iter().for_each(|i| cluster.launch_under(*i, &variables));
    cluster.wait_ready().await;
}
