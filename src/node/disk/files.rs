//! Turns the store's notices about its files into alarms.

use std::collections::BTreeSet;

use super::Disk;
use super::directory::Directory;
use crate::runtime::opened::Identity;
use starling_storage::{FileCondition, FileNotice};
use starling_types::NodeId;

pub(crate) const MISSING_FILE: &str = "missing-file";
pub(crate) const FORBIDDEN_FILE: &str = "forbidden-file";
pub(crate) const KEPT_STORE: &str = "kept-store";
const FILE_SET_ASIDE: &str = "file-set-aside";

/// The kinds of alarm that are shown exactly as long as their cause lasts. They can't be acknowledged.
pub(crate) const STANDING_ALARMS: [&str; 4] =
    [MISSING_FILE, FORBIDDEN_FILE, KEPT_STORE, FILE_SET_ASIDE];

/// The kind of alarm for a file that the store no longer needs.
pub(crate) const LOST_FILE: &str = "lost-file";

pub(crate) const fn alarm_of(notice: &FileNotice) -> &'static str {
    match notice.condition {
        FileCondition::FolderMoved
        | FileCondition::LogUnsaved
        | FileCondition::MetadataMissing
        | FileCondition::Missing
        | FileCondition::ManifestLost
        | FileCondition::BeingReplaced => MISSING_FILE,
        FileCondition::Forbidden => FORBIDDEN_FILE,
        FileCondition::StoreKept => KEPT_STORE,
        FileCondition::SetAside => FILE_SET_ASIDE,
        FileCondition::GivenUp | FileCondition::Saved => LOST_FILE,
    }
}

impl Disk {
    /// Logs each new notice, and raises its alarm.
    pub(super) fn report_files(&self) {
        let mut reported = self.reported_files.lock();
        let notices = BTreeSet::from_iter(self.store.file_notices());
        for notice in notices.difference(&reported) {
            tracing::error!(kind = alarm_of(notice), "{notice}");
            self.runtime.metrics.alarm(alarm_of(notice));
        }
        *reported = notices;
    }
}

impl Directory<'_> {
    /// Whether the stored cluster state gives each vnode of this directory a second replica. False if there is no such
    /// state, or if it can't be read.
    pub(crate) async fn knows_other_replicas(self) -> bool {
        let Ok(Some(Identity { node: owner, .. })) = self.identity().await else { return false };
        let Ok(Some(state)) = self.state().await else { return false };
        let is_other =
            |id: &NodeId| *id != owner && state.node(id).is_some_and(|node| state.may_live(node));
        state.tables.iter().all(|table| {
            table.vnodes_of(&owner).all(|partition| table.replicas(partition).any(is_other))
        })
    }
}
