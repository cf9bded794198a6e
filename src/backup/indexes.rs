//! Restores the indexes of a bucket. A unique index that the bucket and the backup both have stays in force meanwhile.

use std::collections::BTreeMap;

use anyhow::{Context as _, ensure};
use serde_json::{Map, Value, json};

use super::properties::send_between_transitions;
use starling_admin::client::{Client, json as json_of, read};
use starling_admin::indexes::{self as builds, BuildEnd};
use starling_admin::note;
use starling_api::codes::Code;
use starling_api::indexes::IndexView;
use starling_types::{Bucket, IndexName};

/// The indexes that a bucket has in a backup. It may have none.
#[derive(Debug)]
pub struct SavedIndexes {
    /// All properties of the bucket, as the API has shown them.
    pub properties: Value,
}

impl SavedIndexes {
    /// Gives the bucket the backup's unique indexes before its keys, and drops its other ones, which could refuse a key.
    ///
    /// If the bucket `has_keys` and nothing like such an index, that one comes after the keys. So `index drop` lets a restore
    /// pass through duplicates that neither the backup nor the cluster had.
    pub async fn prepare(
        &self,
        client: &Client,
        bucket: &Bucket,
        has_keys: bool,
    ) -> anyhow::Result<()> {
        let present: Value = client.get_patiently(&format!("/v1/buckets/{bucket}")).await?;
        let mut in_force = present.clone();
        keep_former(&mut in_force);
        let saved = |name: &String| &self.properties["indexes"][name];
        let mut changes = unique_drops(&in_force);
        changes.retain(|name, _| saved(name)["unique"] != true);
        let has_like = |name: &String| {
            let mut unique = declarations(&in_force).filter(|(_, it)| it["unique"] == true);
            unique.any(|(other, it)| other == name || it["fields"] == saved(name)["fields"])
        };
        let is_early = |(name, index): &(String, Value)| {
            let state = self.properties["index_states"][name].as_str();
            index["unique"] == true
                && state.is_none_or(|state| state == "ready")
                && *saved(name) != present["indexes"][name]
                && (!has_keys || has_like(name))
        };
        changes.extend(patch(&present, &self.properties).into_iter().filter(is_early));
        send(client, bucket, &changes).await.context(
            "its unique indexes can't be changed (`backup restore --keep-properties` restores only its keys)",
        )?;
        self.report_removals(client, bucket, changes.keys());
        // A build that fails now is repeated after the keys.
        for (name, declaration) in self.declarations()? {
            if changes.get(name.as_str()).is_some_and(Value::is_object) {
                builds::wait(client, bucket, &name, &declaration).await?;
            }
        }
        Ok(())
    }

    /// Drops the unique indexes until [`Self::declare`], because the backup has a value that they would refuse in a
    /// write. False if there are none.
    pub async fn postpone(&self, client: &Client, bucket: &Bucket) -> anyhow::Result<bool> {
        let drops = unique_drops(&self.properties);
        for name in drops.keys() {
            note!(
                client,
                "the unique index {name} of {bucket} can't check a saved value, so it comes after the keys"
            );
        }
        send(client, bucket, &drops).await?;
        Ok(!drops.is_empty())
    }

    fn declarations(&self) -> anyhow::Result<BTreeMap<IndexName, IndexView>> {
        Ok(read::<Option<_>>(&self.properties["indexes"])?.unwrap_or_default())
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
        let has_failed =
            declarations(&present).any(|(name, _)| present["index_states"][name] == "failed");
        if has_failed || present["indexes"] != self.properties["indexes"] {
            self.report_removals(client, bucket, declarations(&present).map(|(name, _)| name));
            let sent = send(client, bucket, &patch(&present, &self.properties)).await;
            sent.context("its keys are restored, but its indexes can't be declared")?;
        }
        let mut failures = Vec::new();
        for (name, declaration) in &self.declarations()? {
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
        ensure!(failures.is_empty(), "an index can't be built: {}", failures.join("; "));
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
    let path = format!("/v1/buckets/{bucket}");
    let body = json!({"indexes": indexes});
    let request = || client.request("PATCH", &path).json(&body);
    let response = send_between_transitions(client, bucket, request).await?;
    // The caller learns of a failed build when it waits for the index.
    if response.header("starling-error") == Some(Code::IndexFailed.name()) {
        return Ok(());
    }
    json_of(&response).map(drop)
}

fn declarations(properties: &Value) -> impl Iterator<Item = (&String, &Value)> {
    properties["indexes"].as_object().into_iter().flatten()
}

/// Replaces the declarations that were not in force by the former ones, which were.
pub(crate) fn keep_former(properties: &mut Value) {
    let former = properties.as_object_mut().and_then(|all| all.remove("former_indexes"));
    for (name, index) in former.as_ref().and_then(Value::as_object).into_iter().flatten() {
        properties["indexes"][name] = index.clone();
        properties["index_states"][name] = "ready".into();
    }
}

/// The `indexes` of a PATCH that drops the unique ones.
pub(crate) fn unique_drops(present: &Value) -> Map<String, Value> {
    let unique = declarations(present).filter(|(_, index)| index["unique"] == true);
    unique.map(|(name, _)| (name.clone(), Value::Null)).collect()
}

/// The `indexes` of a PATCH that restores the saved indexes. It names all other indexes, each `unique` and each
/// prefix that has to go, because a PATCH keeps what it omits.
pub(crate) fn patch(present: &Value, saved: &Value) -> Map<String, Value> {
    let names = declarations(present).chain(declarations(saved)).map(|(name, _)| name);
    let declaration = |name: &String| {
        let mut declaration = saved["indexes"][name].clone();
        if let Some(parts) = declaration.as_object_mut() {
            parts.entry("unique").or_insert(false.into());
            if !present["indexes"][name]["prefix"].is_null() {
                parts.entry("prefix").or_insert("".into());
            }
        }
        (name.clone(), declaration)
    };
    names.map(declaration).collect()
}

/// Formats declarations or a [`patch`] for display.
pub(crate) fn describe(indexes: &Map<String, Value>) -> String {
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
