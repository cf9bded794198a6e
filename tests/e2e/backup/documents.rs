//! Document buckets in backups, exports and imports.

use serde_json::json;

use super::{Shell, contents, with_json};
use crate::cluster::Cluster;
use crate::http::Request;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn documents_are_restored_and_imported_as_json_that_takes_edits_again() {
    let cluster = Cluster::start(1).await;
    let shell = Shell::new(cluster.folder()).at(&cluster, 0);
    let folder = cluster.folder();
    let target = folder.join("b");
    let file = folder.join("lines");
    let edit = |key: &str| {
        with_json(
            "POST",
            &format!("/v1/kv/{key}"),
            &json!({"increment": {"/n": 5}, "add": {"/s": [key]}}),
        )
    };
    shell.ends(0, "bucket set docs --documents true --ttl 7d").await;
    for key in ["docs/a", "docs/a", "docs/b", "docs/gone"] {
        cluster.ask(0, edit(key)).await.expect(200);
    }
    cluster.ask(0, Request::delete("/v1/kv/docs/gone")).await.expect(204);
    let expected = contents(&shell, "docs").await;
    shell.ends(0, &format!("export docs {}", file.display())).await;
    let name = shell.json(&format!("backup create {}", target.display())).await["name"].take();
    let plan = target.join("backups").join(name.as_str().expect("a name")).join("plan.json");
    assert!(std::fs::read_to_string(plan).expect("it is there").contains(r#""format":4"#));

    let new =
        Cluster::with(1, "default_bucket.resolve = \"lww\"\ndefault_bucket.sloppy = true\n").await;
    let shell = shell.at(&new, 0);
    assert_eq!(shell.json(&format!("backup restore {}", target.display())).await["keys"], 2);
    shell.ends(0, "bucket set copy --documents true").await;
    let import = format!("import copy {}", file.display());
    shell.ends(0, &import).await;
    for bucket in ["docs", "copy"] {
        assert_eq!(contents(&shell, bucket).await, expected);
        assert_eq!(
            new.ask(0, edit(&format!("{bucket}/a"))).await.expect(200).json()["counters"]["/n"],
            15
        );
    }
    std::fs::write(&file, "{\"key\": \"c\", \"text\": \"{}\"}\n{\"key\": \"d\", \"text\": \"[]\"}")
        .expect("written");
    assert!(shell.ends(1, &import).await.1.contains("JSON object"));
    assert_eq!(shell.json("bucket clear docs --yes").await["deleted"], 2);
    assert_eq!(shell.json("bucket list --all").await["buckets"]["docs"]["keys"], 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_backup_has_format_4() {
    let cluster = Cluster::start(1).await;
    let shell = Shell::new(cluster.folder()).at(&cluster, 0);
    let target = cluster.folder().join("b");
    let name = shell.json(&format!("backup create {}", target.display())).await["name"].take();
    let plan = target.join("backups").join(name.as_str().expect("a name")).join("plan.json");
    let plan = std::fs::read_to_string(plan).expect("it is there");
    assert!(plan.contains(r#""format":4"#), "{plan}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_document_that_is_too_large_only_in_its_stored_form_is_found_before_it_is_sent() {
    let old = Cluster::start(1).await;
    let shell = Shell::new(old.folder()).at(&old, 0);
    let folder = old.folder();
    let [target, file] = ["b", "lines"].map(|name| folder.join(name).display().to_string());
    shell.ends(0, "bucket set docs --documents true").await;
    let wide: serde_json::Map<_, _> = (0..5_000).map(|i| (format!("f{i}"), json!(1))).collect();
    for (key, document) in [("small", json!({"n": 1})), ("wide", wide.into())] {
        old.ask(0, with_json("PUT", &format!("/v1/kv/docs/{key}"), &document)).await.expect(204);
    }
    shell.ends(0, &format!("backup create {target}")).await;
    shell.ends(0, &format!("export docs {file}")).await;

    let new = Cluster::with(1, "max_value_bytes = \"64KiB\"\n").await;
    let shell = shell.at(&new, 0);
    let (_, told) = shell.ends(1, &format!("backup restore {target}")).await;
    assert!(told.contains("docs/wide is left out: the stored document would exceed"), "{told}");
    assert_eq!(Vec::from_iter(contents(&shell, "docs").await.into_keys()), ["small"]);
    shell.ends(0, "bucket set copy --documents true").await;
    shell.ends(1, &format!("import copy {file}")).await;
    assert!(contents(&shell, "copy").await.is_empty());
}
