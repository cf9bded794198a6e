//! The settings that should be equal on all nodes, because the result of a request would otherwise depend on its node.
//!
//! `auth` and `cluster.secret` have rules of their own. Sizes, speeds and timers may follow a node's machine.

use std::collections::BTreeSet;

use serde::Serialize;

use super::settings::{BucketSettings, Settings};

impl Settings {
    /// The names and values of the settings that should be equal. Equal values have equal texts, in every release.
    /// A property of a bucket is left out if it is the default bucket's.
    pub fn shared(&self) -> Vec<(String, String)> {
        let fixed = [
            ("durability", word(self.durability)),
            ("gc_grace", format!("{:?}", self.gc_grace)),
            ("read_repair", word(self.read_repair)),
            ("max_value_bytes", self.max_value_bytes.to_string()),
            ("max_siblings", self.max_siblings.to_string()),
            ("max_receipt_bytes", self.max_receipt_bytes.to_string()),
            ("repair.max_bytes_per_second", self.repair.max_bytes_per_second.to_string()),
            ("upgrade_hold", format!("{:?}", self.upgrade_hold)),
            ("cors.origins", set(&self.cors_origins)),
            ("audit.buckets", set(&self.audit.buckets)),
        ];
        let mut all = Vec::from(fixed.map(|(name, value)| (name.to_owned(), value)));
        let defaults = properties(self.default_bucket);
        for (property, value) in &defaults {
            all.push((format!("default_bucket.{property}"), value.clone()));
        }
        for (bucket, settings) in &self.buckets {
            let own = properties(*settings).into_iter().filter(|it| !defaults.contains(it));
            all.extend(
                own.map(|(property, value)| (format!("buckets.{bucket}.{property}"), value)),
            );
        }
        all
    }

    /// The setting whose value applies if [`Self::shared`] leaves `name` out.
    pub fn default_of(name: &str) -> Option<String> {
        let (_, property) = name.strip_prefix("buckets.")?.rsplit_once('.')?;
        Some(format!("default_bucket.{property}"))
    }
}

fn properties(
    BucketSettings { r, w, resolve, sloppy }: BucketSettings,
) -> [(&'static str, String); 4] {
    [
        ("r", r.to_string()),
        ("w", w.to_string()),
        ("resolve", word(resolve)),
        ("sloppy", sloppy.to_string()),
    ]
}

/// The name of an enum's variant, as in a file.
fn word(variant: impl Serialize) -> String {
    let value = toml::Value::try_from(variant).expect("a variant is a TOML value");
    value.as_str().expect("a variant without fields is a text").to_owned()
}

/// A list whose order has no meaning.
fn set(items: &[impl ToString]) -> String {
    let sorted: BTreeSet<String> = items.iter().map(ToString::to_string).collect();
    format!("[{}]", Vec::from_iter(sorted).join(", "))
}
