//! A disk that fills up: writes are rejected early, reads continue, and writes resume once space is free. The disk is a
//! small tmpfs.

use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use crate::cluster::Cluster;
use crate::disk_faults::incompressible;
use crate::http::{Answer, Request, ask};
use crate::process::eventually;

const DISK: &str = "size=160m";
/// Allows slightly more files than a node needs.
const DISK_FOR_FEW_FILES: &str = "size=160m,nr_inodes=200";
/// The minimum free space. It is more than the test can write between two of the node's checks of free space.
const FLOOR: &str = "storage.min_free_bytes = \"64MiB\"\n";
const NO_FLOOR: &str = "storage.min_free_bytes = 0\n";
const BALLAST: usize = 32 << 20;
const VALUE: usize = 256 << 10;

/// A mounted tmpfs. Dropping it unmounts it, so stop its nodes first.
struct SmallDisk(PathBuf);

impl SmallDisk {
    fn mount(at: &Path, options: &str) -> Self {
        fs::create_dir_all(at).expect("a folder");
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", options, "tmpfs"]).arg(at);
        let output = mount.output().expect("mount can be run");
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "can't mount a tmpfs here: {said}");
        Self(at.to_owned())
    }

    fn ballast(&self) -> PathBuf {
        self.0.join("ballast")
    }

    /// Grows the ballast file until only `bytes` are free. Otherwise space that the store frees would let writes
    /// resume.
    fn leave(&self, bytes: u64) {
        const PIECE: u64 = 1 << 20;
        let mut file = fs::File::options().append(true).open(self.ballast()).expect("it is there");
        // Write in small pieces, because the store may be writing too.
        while self.free() >= bytes + PIECE {
            file.write_all(&[0; PIECE as usize]).expect("there is room for it");
        }
    }

    fn free(&self) -> u64 {
        let found = rustix::fs::statvfs(&self.0).expect("it is mounted");
        found.f_bavail * found.f_frsize
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Unmount lazily: after a test failure, the node may run until the cluster is dropped.
        let unmounted = Command::new("umount").arg("-l").arg(&self.0).status();
        if !unmounted.is_ok_and(|status| status.success()) {
            eprintln!("{} stays mounted", self.0.display());
        }
    }
}

/// Starts a cluster whose last node has a small disk. The disk has a ballast file, which tests delete to free space.
async fn cluster_on_small_disk(nodes: usize, settings: &str) -> (Cluster, SmallDisk) {
    cluster_on_disk(nodes, settings, DISK).await
}

async fn cluster_on_disk(nodes: usize, settings: &str, options: &str) -> (Cluster, SmallDisk) {
    let mut cluster = Cluster::planned(nodes, settings);
    let disk = SmallDisk::mount(&cluster.nodes[nodes - 1].folder.join("data"), options);
    // The data directory is the whole disk. The store ignores the ballast in it.
    fs::write(disk.ballast(), vec![0; BALLAST]).expect("there is room for it");
    (0..nodes).for_each(|i| cluster.launch(i));
    cluster.wait_ready().await;
    (cluster, disk)
}

fn value(number: usize) -> Vec<u8> {
    incompressible(&number.to_string(), VALUE)
}

/// Writes through a node until it rejects a write. Returns the number of accepted writes, and the rejection.
async fn fill(cluster: &Cluster, i: usize, query: &str) -> (usize, Answer) {
    for number in 0..1_000 {
        let target = format!("/v1/kv/full/{number}{query}");
        let answer = cluster.ask(i, Request::put(target, value(number))).await;
        if answer.status != 204 {
            return (number, answer);
        }
        // Slow down: a tmpfs fills faster than the disks that `min_free_bytes` is designed for.
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    panic!("the disk does not fill up");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "mounts a disk: run scripts/test.sh full-disks"]
async fn a_full_disk_refuses_writes_serves_reads_and_recovers() {
    let (mut cluster, disk) = cluster_on_small_disk(1, FLOOR).await;
    let (written, refusal) = fill(&cluster, 0, "").await;
    let refusal = refusal.expect_problem(507, "disk-full");
    assert_eq!(refusal.json()["maybe_applied"], false);
    assert!(written > 10, "it took {written} values");
    disk.leave(16 << 20);
    for number in 0..written {
        let answer = cluster.ask(0, Request::get(format!("/v1/kv/full/{number}"))).await;
        assert_eq!(answer.expect(200).body.len(), VALUE);
    }
    cluster.assert_untouched("full", &written.to_string()).await;
    eventually("deletes are refused too", Duration::from_secs(30), || async {
        // A flushed log may be deleted at any time, which frees space again.
        disk.leave(16 << 20);
        let delete = cluster.ask(0, Request::delete("/v1/kv/full/0")).await;
        delete.status != 204 && delete.expect_problem(507, "disk-full").status == 507
    })
    .await;
    fs::remove_file(disk.ballast()).expect("the ballast is there");
    eventually("writes go on", Duration::from_secs(30), || async {
        cluster.ask(0, Request::put("/v1/kv/full/again", "value")).await.status == 204
    })
    .await;
    assert!(cluster.sigterm(0).await.success());
    drop(cluster);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "mounts a disk: run scripts/test.sh full-disks"]
async fn one_full_disk_of_three_fails_only_writes_at_all() {
    let (mut cluster, disk) = cluster_on_small_disk(3, FLOOR).await;
    let (written, refusal) = fill(&cluster, 0, "?consistency=all").await;
    assert!(written > 10, "it took {written} values");
    assert!(matches!(refusal.status, 503 | 504 | 507), "{refusal:?}: {}", refusal.text());
    for i in 0..3 {
        let target = format!("/v1/kv/full/quorum-{i}");
        cluster.ask(i, Request::put(&target, "value")).await.expect(204);
        let read = cluster.ask(2, Request::get("/v1/kv/full/0?consistency=all")).await;
        assert_eq!(read.expect(200).body.len(), VALUE);
    }
    fs::remove_file(disk.ballast()).expect("the ballast is there");
    eventually("writes at all go on", Duration::from_secs(30), || async {
        let request = Request::put("/v1/kv/full/again?consistency=all", "value");
        cluster.ask(0, request).await.status == 204
    })
    .await;
    cluster.sigterm_all().await;
    drop(cluster);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "mounts a disk: run scripts/test.sh full-disks"]
async fn a_disk_full_to_the_last_byte_loses_nothing_that_was_acknowledged() {
    let (mut cluster, disk) = cluster_on_small_disk(1, NO_FLOOR).await;
    let (written, refusal) = fill(&cluster, 0, "").await;
    // The write that filled the disk may be stored; later ones are refused.
    assert!(matches!(refusal.status, 503 | 504 | 507), "{refusal:?}: {}", refusal.text());
    for _ in 0..5 {
        let answer = cluster.ask(0, Request::put("/v1/kv/full/later", value(0))).await;
        assert!(matches!(answer.status, 503 | 504 | 507), "{answer:?}: {}", answer.text());
    }
    fs::remove_file(disk.ballast()).expect("the ballast is there");
    cluster.kill9(0);
    cluster.launch(0);
    cluster.wait_ready().await;
    for number in 0..written {
        let answer = cluster.ask(0, Request::get(format!("/v1/kv/full/{number}"))).await;
        assert_eq!(answer.expect(200).body.len(), VALUE);
    }
    // Startup has flushed the write-ahead log into data files. Until the log is deleted, the data exists twice and may
    // fill the disk.
    eventually("writes go on", Duration::from_secs(30), || async {
        cluster.ask(0, Request::put("/v1/kv/full/again", "value")).await.status == 204
    })
    .await;
    drop(cluster);
}

/// Deletes all written keys, with retries. A flush takes extra space until its write-ahead log is deleted, so the disk
/// may briefly be too full even for deletes.
async fn delete_all(cluster: &Cluster, written: usize) {
    for number in 0..written {
        let target = format!("/v1/kv/full/{number}");
        eventually("the delete is accepted", Duration::from_secs(30), || async {
            cluster.ask(0, Request::delete(&target)).await.status == 204
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "mounts a disk: run scripts/test.sh full-disks"]
async fn deleting_values_from_a_full_disk_lets_writes_resume() {
    let (mut cluster, disk) = cluster_on_small_disk(1, FLOOR).await;
    let (written, refusal) = fill(&cluster, 0, "").await;
    refusal.expect_problem(507, "disk-full");
    eventually("deletes are accepted while writes are not", Duration::from_secs(30), || async {
        disk.leave(48 << 20);
        let delete = cluster.ask(0, Request::delete("/v1/kv/full/0")).await;
        delete.status == 204 && !takes_writes(&cluster).await
    })
    .await;
    delete_all(&cluster, written).await;
    eventually("writes go on", Duration::from_secs(60), || async { takes_writes(&cluster).await })
        .await;
    assert!(cluster.sigterm(0).await.success());
    drop(cluster);
}

/// Whether the node accepts a write. Tolerates connection errors, which occur briefly while the node reopens its store.
async fn takes_writes(cluster: &Cluster) -> bool {
    let request = Request::put("/v1/kv/full/again", "value");
    ask(cluster.http(0), &request).await.is_ok_and(|answer| answer.status == 204)
}

/// The disk runs out of files, not of bytes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "mounts a disk: run scripts/test.sh full-disks"]
async fn a_disk_without_room_for_files_serves_reads_and_recovers() {
    let (mut cluster, disk) = cluster_on_disk(1, FLOOR, DISK_FOR_FEW_FILES).await;
    cluster.ask(0, Request::put("/v1/kv/full/before", "value")).await.expect(204);
    let crowd = disk.0.join("crowd");
    fs::create_dir(&crowd).expect("there is room for some");
    let files = (0..).take_while(|i| fs::write(crowd.join(i.to_string()), "").is_ok()).count();
    assert!(files > 10, "{files}");
    eventually("writes are refused", Duration::from_secs(30), || async {
        cluster.ask(0, Request::put("/v1/kv/full/during", "value")).await.status == 507
    })
    .await;
    cluster.ask(0, Request::get("/v1/kv/full/before")).await.expect(200);
    fs::remove_dir_all(&crowd).expect("it is there");
    eventually("writes go on", Duration::from_secs(60), || async { takes_writes(&cluster).await })
        .await;
    assert!(cluster.sigterm(0).await.success());
    drop(cluster);
}

/// With `durability = "interval"`, a separate thread fsyncs the write-ahead log. That thread must not turn a transient
/// failure into a permanent one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "mounts a disk: run scripts/test.sh full-disks"]
async fn a_full_disk_that_is_synced_at_intervals_recovers_without_a_restart() {
    let settings = format!("{NO_FLOOR}durability = \"interval\"\n");
    let (mut cluster, disk) = cluster_on_small_disk(1, &settings).await;
    let (written, _) = fill(&cluster, 0, "").await;
    cluster.ask(0, Request::get("/v1/kv/full/0")).await.expect(200);
    fs::remove_file(disk.ballast()).expect("the ballast is there");
    eventually("writes go on", Duration::from_secs(60), || async { takes_writes(&cluster).await })
        .await;
    for number in 0..written {
        let answer = cluster.ask(0, Request::get(format!("/v1/kv/full/{number}"))).await;
        assert_eq!(answer.expect(200).body.len(), VALUE);
    }
    assert!(cluster.sigterm(0).await.success());
    drop(cluster);
}
