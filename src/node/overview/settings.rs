//! Finds the settings that should be equal, and differ between nodes.

use std::collections::{BTreeMap, BTreeSet};

use super::verdict::DifferingSetting;
use starling_config::Settings;
use starling_peer::messages::Status;
use starling_types::NodeId;

/// A node that does not report a setting has another release, and does not count as different.
pub(super) fn differing<'a>(
    statuses: impl Iterator<Item = (&'a NodeId, &'a Status)>,
) -> Vec<DifferingSetting> {
    let nodes: Vec<_> = statuses.map(|(id, status)| (id, values_of(status))).collect();
    let names: BTreeSet<&str> = nodes.iter().flat_map(|(_, all)| all.keys().copied()).collect();
    let mut differing = Vec::new();
    for name in names {
        let default = Settings::default_of(name);
        let mut values: BTreeMap<String, Vec<NodeId>> = BTreeMap::new();
        for (id, all) in &nodes {
            if let Some(value) = all.get(name).or_else(|| all.get(default.as_deref()?)) {
                values.entry(value.clone()).or_default().push((*id).clone());
            }
        }
        if values.len() > 1 {
            differing.push(DifferingSetting { name: name.into(), values });
        }
    }
    differing
}

fn values_of(status: &Status) -> BTreeMap<&str, String> {
    let limits = status.limits.iter().map(|(name, value)| (name.as_str(), value.to_string()));
    let settings = status.settings.iter().map(|(name, value)| (name.as_str(), value.clone()));
    limits.chain(settings).collect()
}
