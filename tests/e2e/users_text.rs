//! Users' text stays text on a terminal, in a list of keys, and in advice that is meant to be pasted.

use serde_json::json;

use crate::http::Request;
use crate::shell::NodeShell;

/// A sequence that sets the window's title, a C1 control, and a right-to-left override.
const CONTROLS: [&str; 3] = ["\x1b]0;", "\u{9b}", "\u{202e}"];

async fn put(shell: &NodeShell, encoded_key: &str) {
    let request = Request::put(format!("/v1/kv/files/{encoded_key}"), r#"{"n": 0}"#);
    shell.cluster.ask(0, request).await.expect(204);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_command_passes_stored_controls_to_a_terminal() {
    let shell = NodeShell::start().await;
    let all = CONTROLS.concat();
    let properties =
        json!({"group_by": "\x1b]0;", "indexes": {"i": {"fields": [format!("/{all}")]}}});
    shell.cluster.ask(0, Request::json("PATCH", "/v1/buckets/a", &properties)).await.expect(200);
    for value in ["1", "\u{202e}"] {
        let sibling = Request::put("/v1/kv/b/siblings", value).context("none");
        shell.cluster.ask(0, sibling.header("Content-Type", "a/b\u{9b}")).await.expect(204);
    }
    shell.cluster.ask(0, Request::put("/v1/kv/b/value", all)).await.expect(204);
    shell.cluster.ask(0, Request::put("/v1/kv/b/%E2%80%AE", "\u{202e}")).await.expect(204);
    shell.ok(r"starling token create $'a\xe2\x80\xae' --buckets b; starling backup create t").await;
    let mut raw = Vec::new();
    for command in [
        "bucket list",
        "bucket get a",
        "bucket get a --json",
        "index list a",
        "get b siblings",
        "get b value",
        "list b",
        "list b --json",
        "export b",
        "export b /dev/tty",
        "export b --format csv",
        "token list",
        "backup show t",
        "backup show t --bucket b --keys",
        r"import b $'no\e]0;file'",
    ] {
        let shown = shell.on_terminal(&format!("starling {command}")).await;
        assert!(shown.contains('\\'), "{command} shows no escaped text: {shown:?}");
        raw.extend(CONTROLS.iter().any(|it| shown.contains(it)).then_some(command));
    }
    assert_eq!(raw, [""; 0]);
    assert_eq!(shell.ok("starling get b value").await, CONTROLS.concat());
    assert!(shell.on_terminal("starling cluster status").await.starts_with("\x1b[1;3"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_with_a_line_break_never_becomes_two_lines() {
    let shell = NodeShell::start().await;
    shell.ok("starling index create files i /n").await;
    for (encoded, line_break) in [("%0A", '\n'), ("%0D", '\r'), ("%E2%80%A8", '\u{2028}')] {
        let key = format!("upload{encoded}contracts/1");
        put(&shell, &key).await;
        shell.ok("starling backup create t").await;
        for command in ["list files", "find files i 0", "backup show t --bucket files --keys"] {
            let output = shell.run(&format!("starling {command}")).await;
            assert_eq!(output.status.code(), Some(1), "{command}: {output:?}");
            assert_eq!(output.stdout, b"", "{command}");
            assert!(String::from_utf8_lossy(&output.stderr).contains("Add -0"), "{output:?}");
            let listed = shell.ok(&format!("starling {command} -0")).await;
            assert_eq!(listed, format!("upload{line_break}contracts/1\0"), "{command}");
        }
        shell.fails("starling list files --long").await;
        assert_eq!(shell.on_terminal("starling list files").await.lines().count(), 1);
        shell.ok("starling list files -0 | xargs -0 -r -n 1 starling delete files --").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn minus_zero_is_a_flag_of_find_except_after_two_dashes() {
    let shell = NodeShell::start().await;
    shell.ok("starling index create files i /n").await;
    put(&shell, "a").await;
    shell.ok(r#"starling put files b '{"n": 1}'"#).await;
    assert_eq!(shell.ok("starling find files i -0").await, "a\0b\0");
    assert_eq!(shell.ok("starling find -0 files i 1").await, "b\0");
    assert_eq!(shell.ok("starling find files i -- -0").await, "a\n");
    assert_eq!(shell.ok("starling find files i --start -0").await, "a\nb\n");
    shell.fails("starling find files i -0 --json").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_with_nul_never_becomes_two_records() {
    let shell = NodeShell::start().await;
    put(&shell, "upload%00contracts/1").await;
    let refused = shell.fails("starling list files -0").await;
    assert!(refused.contains("has a NUL") && refused.contains("--json"), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn advice_with_a_path_can_be_pasted() {
    let shell = NodeShell::start().await;
    let advice = shell.ok(r#"starling cert init --dir "it's \$(touch ran)" 2>&1"#).await;
    let (_, command) = advice.split_once("for each node: ").expect("advice");
    shell.ok(&command.replace(" ID ", " a ").replace(" HOST ", " localhost ")).await;
    let flags = shell.ok(r#"starling cert client ada --dir "it's \$(touch ran)""#).await;
    shell.ok(&format!("starling cluster status --node http://$STARLING_NODE {flags}")).await;
    assert!(!shell.path("ran").exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn advice_with_an_unprintable_field_can_be_pasted() {
    let shell = NodeShell::start().await;
    let field = "it's\n$(touch ran)\x1b]0;";
    shell.ok("starling bucket set a --exact true").await;
    for key in ["1", "2"] {
        let value = Request::json("PUT", &format!("/v1/kv/a/{key}"), &json!({field: 1}));
        shell.cluster.ask(0, value).await.expect(204);
    }
    let index = json!({"indexes": {"i": {"fields": [format!("/{field}")], "unique": true}}});
    shell.cluster.ask(0, Request::json("PATCH", "/v1/buckets/a", &index)).await.expect(409);
    shell.ok("until starling cluster status | grep 'index again'; do sleep 0.2; done").await;
    let status = shell.on_terminal("starling cluster status").await;
    assert!(!status.contains("\x1b]0;"), "{status:?}");
    let (_, advice) = status.split_once("Build the index again. `").expect("advice");
    let (command, _) = advice.split_once("`\n").expect("a command");
    shell.ok(&format!("starling delete a 2; {command}")).await;
    let bucket = shell.cluster.ask(0, Request::get("/v1/buckets/a")).await.expect(200).json();
    assert_eq!(bucket["indexes"]["i"]["fields"], index["indexes"]["i"]["fields"]);
    assert!(!shell.path("ran").exists());
}
