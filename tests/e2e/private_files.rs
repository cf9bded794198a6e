//! Only their owner can read the files in which commands keep users' data.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use rustix::fs::{XattrFlags, setxattr};

use crate::shell::NodeShell;

async fn start() -> NodeShell {
    let shell = NodeShell::start().await;
    shell.ok("starling bucket set users --changes true; starling put users ada private").await;
    shell
}

fn mode(shell: &NodeShell, name: &str) -> u32 {
    fs::metadata(shell.path(name)).expect("it exists").permissions().mode() & 0o777
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backups_and_histories_are_private_in_an_existing_folder() {
    let shell = start().await;
    shell.ok("mkdir target; starling backup create target").await;
    let record = "starling backup follow target >log 2>&1 &
        until find target -path '*/bucket-users/*' | grep . ; do kill -0 $!; sleep 0.1; done
        kill $!; wait $!";
    shell.ok(record).await;
    assert_eq!(shell.ok("find target -mindepth 1 -perm /077").await, "");
    assert_eq!(mode(&shell, "target"), 0o755);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_restricts_the_subfolders_that_others_can_read() {
    let shell = start().await;
    shell.ok("starling backup create target; mkdir target/history target/other").await;
    shell.ok("chmod -R go+rX target; starling backup create target").await;
    for folder in ["target/backups", "target/files", "target/history"] {
        assert_eq!(mode(&shell, folder), 0o700, "{folder}");
    }
    assert_eq!(mode(&shell, "target/other"), 0o755);
    shell.ok("starling backup verify target").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_backup_is_added_to_those_of_another_user() {
    let shell = start().await;
    // Only root can give a folder away. For other users, the link leads to a folder of root.
    shell.ok("mkdir -p target/files; chown 12345 target/files || { rmdir target/files; ln -s /usr target/files; }").await;
    let refused = shell.fails("starling backup create target").await;
    assert!(refused.contains("Run this command as that user"), "{refused}");
    assert!(!shell.path("target/backups").exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_default_acl_does_not_open_a_backup() {
    // The version, and then the entries user::rwx, group::r-x and other::r-x.
    const ACL: &[u8] =
        b"\x02\0\0\0\x01\0\x07\0\xff\xff\xff\xff\x04\0\x05\0\xff\xff\xff\xff\x20\0\x05\0\xff\xff\xff\xff";
    let shell = start().await;
    shell.ok("mkdir target").await;
    let set = setxattr(shell.path("target"), "system.posix_acl_default", ACL, XattrFlags::empty());
    if let Err(error) = set {
        eprintln!("skipped, because the file system has no ACLs: {error}");
        return;
    }
    shell.ok("starling backup create target").await;
    assert_eq!(mode(&shell, "target/backups"), 0o700);
    assert_eq!(mode(&shell, "target/files"), 0o700);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exports_are_private_in_new_and_existing_files() {
    let shell = start().await;
    for format in ["ndjson", "json", "csv"] {
        let export = format!("starling export users --format {format}");
        shell.ok(&format!("{export} new.{format}")).await;
        assert_eq!(mode(&shell, &format!("new.{format}")), 0o600, "{format}");

        shell.ok(&format!("echo notes >old.{format}; ln old.{format} link.{format}")).await;
        shell.fails(&format!("{export} old.{format}")).await;
        assert_eq!(mode(&shell, &format!("old.{format}")), 0o644, "a refused file is unchanged");
        shell.ok(&format!("{export} old.{format} --fresh")).await;
        assert_eq!(mode(&shell, &format!("old.{format}")), 0o600, "{format}");
    }
    let open = shell.ok("find . -type f -perm /077 -exec cat {} +").await;
    assert!(!open.contains("ada"), "a hard link shows the export: {open}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_export_leaves_the_mode_of_a_pipe_alone() {
    let shell = start().await;
    let piped = shell.ok("mkfifo pipe; starling export users pipe & cat pipe; wait $!").await;
    assert!(piped.contains("ada"), "{piped}");
    assert_eq!(mode(&shell, "pipe"), 0o644);
    assert_eq!(shell.ok("starling export users /dev/stdout | cat").await, piped);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_history_of_verify_is_private() {
    let shell = start().await;
    shell.ok("touch history").await;
    shell.run("starling verify --duration 1s --history history --chart chart").await;
    assert!(fs::metadata(shell.path("history")).expect("it exists").len() > 0);
    assert_eq!(mode(&shell, "history"), 0o600);
    assert_eq!(mode(&shell, "chart"), 0o644);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_progress_of_an_import_is_private() {
    let shell = start().await;
    shell.ok("starling bucket set mail --exact true").await;
    shell.ok("starling index create mail by-address /address --unique").await;
    shell.ok(r"printf 'id,address\n1,a\n2,a\n' >rows.csv").await;
    shell.fails("starling import mail rows.csv --key id").await;
    assert_eq!(mode(&shell, "rows.csv.imported"), 0o600);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_export_is_written_through_a_link_and_leaves_the_link() {
    let shell = start().await;
    // The first link stands in for /dev/stdout, which a faulty export by root would replace.
    shell.ok("ln -s /dev/fd/1 stdout; ln -s target link").await;
    shell.ok("starling export users stdout --format csv >redirected").await;
    shell.ok("starling export users link --format json").await;
    for (link, file) in [("stdout", "redirected"), ("link", "target")] {
        assert!(shell.path(link).is_symlink(), "{link}");
        assert!(
            fs::read_to_string(shell.path(file)).expect("written").contains("private"),
            "{file}"
        );
        assert_eq!(mode(&shell, file), 0o600, "{file}");
    }
}
