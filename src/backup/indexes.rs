//! Restores the indexes of a bucket. They are declared after the keys, because a half-restored bucket can have duplicates
//! that neither the backup nor the cluster had.

use std::collections::BTreeMap;

use anyhow::{Context as _, ensure};
use serde_json::{Map, Value, json};

use super::properties::send_between_transitions;
use starling_admin::client::{Client, json as json_of, read};
use starling_admin::features::INDEXES;
use starling_admin::indexes::{self as builds, BuildEnd};
use starling_admin::note;
use starling_api::indexes::IndexView;
use starling_types::{Bucket, IndexName};

/// The indexes that a bucket has in a backup. It may have none.
#[derive(Debug)]
pub struct SavedIndexes {
    /// All properties of the bucket, as the API has shown them.
    pub properties: Value,
}

impl SavedIndexes {
    /// Drops the bucket's unique indexes, because they could reject a restored key.
    pub async fn drop_unique(&self, client: &Client, bucket: &Bucket) -> anyhow::Result<()> {
        let drops = unique_drops(&client.get_patiently(&format!("/v1/buckets/{bucket}")).await?);
        send(client, bucket, &drops).await.context(
            "its unique indexes can't be dropped (`backup restore --keep-properties` restores only its keys)",
        )?;
        for name in drops.keys().filter(|name| !self.properties["indexes"][name].is_null()) {
            note!(
                client,
                "the unique index {name} of {bucket} is dropped until the keys are restored. If this command \
                 stops, run it again"
            );
        }
        self.report_removals(client, bucket, drops.keys());
        Ok(())
    }

    /// Reports the indexes among `names` that are dropped because the backup lacks them.
    fn report_removals<'a>(
        &self,
        client: &Client,
        bucket: &Bucket,
        names: impl Iterator<Item = &'a String>,
    ) {
        for name in names.filter(|name| self.properties["indexes"][name].is_null()) {
            note!(
                client,
                "the index {name} of {bucket} is dropped, because the saved bucket lacks it"
            );
        }
    }

    /// Gives the bucket exactly these indexes, and waits for their builds.
    pub async fn declare(&self, client: &Client, bucket: &Bucket) -> anyhow::Result<()> {
        let present: Value = client.get_patiently(&format!("/v1/buckets/{bucket}")).await?;
        if present["indexes"] != self.properties["indexes"] {
            self.report_removals(client, bucket, declarations(&present).map(|(name, _)| name));
            let sent = send(client, bucket, &patch(&present, &self.properties)).await;
            sent.context("its keys are restored, but its indexes can't be declared")?;
        }
        let saved: Option<BTreeMap<IndexName, IndexView>> = read(&self.properties["indexes"])?;
        let mut failures = Vec::new();
        for (name, declaration) in saved.iter().flatten() {
            match builds::wait(client, bucket, name, declaration).await? {
                BuildEnd::Ready(_) => {}
                BuildEnd::Failed(why)
                    if self.properties["index_states"][name.as_str()] == "failed" =>
                {
                    note!(
                        client,
                        "an index of {bucket} has failed, as it had in the backup: {why}"
                    );
                }
                BuildEnd::Failed(why) => failures.push(why.to_string()),
            }
        }
        ensure!(failures.is_empty(), "its keys are restored; {}", failures.join("; "));
        Ok(())
    }
}

async fn send(
    client: &Client,
    bucket: &Bucket,
    indexes: &Map<String, Value>,
) -> anyhow::Result<()> {
    if indexes.is_empty() {
        return Ok(());
    }
    let (path, body) = (format!("/v1/buckets/{bucket}"), json!({"indexes": indexes}));
    let request = || client.request("PATCH", &path).json(&body);
    let response = send_between_transitions(client, bucket, request).await?;
    INDEXES.explain(client, json_of(&response)).await.map(drop)
}

fn declarations(properties: &Value) -> impl Iterator<Item = (&String, &Value)> {
    properties["indexes"].as_object().into_iter().flatten()
}

/// The `indexes` of a PATCH that drops the unique ones.
pub fn unique_drops(present: &Value) -> Map<String, Value> {
    let unique = declarations(present).filter(|(_, index)| index["unique"] == true);
    unique.map(|(name, _)| (name.clone(), Value::Null)).collect()
}

/// The `indexes` of a PATCH that restores the saved indexes. It names all other indexes, each `unique` and each
/// prefix that has to go, because a PATCH keeps what it omits.
pub fn patch(present: &Value, saved: &Value) -> Map<String, Value> {
    let names = declarations(present).chain(declarations(saved)).map(|(name, _)| name);
    let declaration = |name: &String| {
        let mut declaration = saved["indexes"][name].clone();
        if let Some(parts) = declaration.as_object_mut() {
            parts.entry("unique").or_insert(false.into());
            // Older releases refuse this member.
            if !present["indexes"][name]["prefix"].is_null() {
                parts.entry("prefix").or_insert("".into());
            }
        }
        (name.clone(), declaration)
    };
    names.map(declaration).collect()
}

/// Formats declarations or a [`patch`] for display.
pub fn describe(indexes: &Map<String, Value>) -> String {
    let one = |(name, declaration): (&String, &Value)| match read(declaration) {
        Ok(Some(declaration)) => builds::describe(name, &declaration),
        Ok(None) => format!("{name}(dropped)"),
        Err(_) => format!("{name}({declaration})"),
    };
    indexes.iter().map(one).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_patch_drops_the_indexes_that_the_backup_lacks() {
        let present = json!({"indexes": {"a": {"fields": ["/a"]}, "new": {"fields": ["/n"], "unique": true}}});
        let saved = json!({"indexes": {"a": {"fields": ["/a", "/b"]}, "b": {"fields": ["/b"], "unique": true}}});
        assert_eq!(describe(&patch(&present, &saved)), "a(/a /b),b(/b, unique),new(dropped)");
        assert_eq!(describe(&patch(&present, &json!({}))), "a(dropped),new(dropped)");
        assert_eq!(patch(&present, &saved)["a"]["unique"], false);
        assert_eq!(describe(&unique_drops(&present)), "new(dropped)");
    }

    #[test]
    fn a_patch_restores_the_saved_prefix_or_its_absence() {
        let whole = json!({"indexes": {"a": {"fields": ["/a"]}}});
        let limited = json!({"indexes": {"a": {"fields": ["/a"], "prefix": "user/"}}});
        assert_eq!(describe(&patch(&whole, &limited)), r#"a(/a, prefix "user/")"#);
        assert_eq!(patch(&limited, &whole)["a"]["prefix"], "");
        assert_eq!(patch(&whole, &whole)["a"].get("prefix"), None);
    }
}
