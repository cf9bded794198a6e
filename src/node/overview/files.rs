//! Reports missing files, and judges from the status of all nodes whether they have cost keys.

use std::sync::Arc;

use super::Overview;
use super::facts::FRESH;
use crate::disk::files::{FORBIDDEN_FILE, KEPT_STORE, MISSING_FILE, STANDING_ALARMS, alarm_of};
use crate::layout::Layout;
use starling_peer::messages::Status;
use starling_types::NodeId;

/// Whether some of a node's keys count towards no read until it has repaired them.
pub(super) fn awaits_repair(status: &Status) -> bool {
    status.damaged_keys > status.lost_keys
        || has_alarm(status, MISSING_FILE)
        || has_alarm(status, FORBIDDEN_FILE)
}

fn has_alarm(status: &Status, kind: &str) -> bool {
    status.alarms.iter().any(|alarm| alarm == kind)
}

impl Overview {
    /// Adds the standing alarms to this node's status, and one sentence for each condition of its files.
    pub(super) fn add_files(&self, status: &mut Status) {
        let notices = self.disk.store.file_notices();
        for alike in notices.chunk_by(|one, other| one.condition == other.condition) {
            let first = &alike[0];
            let kind = alarm_of(first);
            if STANDING_ALARMS.contains(&kind) && !has_alarm(status, kind) {
                status.alarms.push(kind.into());
            }
            if has_alarm(status, kind) {
                status.files.push(match alike.len() - 1 {
                    0 => format!("{first}."),
                    more => format!("{first}. The node's log names {more} more."),
                });
            }
        }
    }

    /// Whether the files that this node has given up may hold keys that no replica has. `None` until that is known.
    pub(crate) async fn may_have_lost_keys(&self) -> Option<bool> {
        let layout = self.layout.serving().ok()?;
        let own = self.own_status().ok()?;
        if own.lost_keys > 0 || !self.disk.directory().knows_other_replicas().await {
            return Some(true);
        }
        self.ask_all(&layout).await;
        let reported = self.all_reported(&layout);
        let is_whole =
            |it: &Status| !awaits_repair(it) && it.incomplete.count() == 0 && it.exact.is_empty();
        let mut are_all_whole = is_whole(&own) && layout.state.transition.is_none();
        for peer in layout.others() {
            let fresh = reported.get(&peer.id).filter(|it| it.at.elapsed() < FRESH);
            // Both nodes may have lost the same writes, together with every trace of them.
            if fresh.is_some_and(|it| has_alarm(&it.status, KEPT_STORE)) {
                return Some(true);
            }
            are_all_whole &= fresh.is_some_and(|it| is_whole(&it.status));
        }
        are_all_whole.then_some(false)
    }

    /// The nodes that are down while damaged keys wait for the response of a replica.
    pub(crate) async fn awaited_by_damaged_keys(&self, layout: &Arc<Layout>) -> Vec<NodeId> {
        let down = layout.others().filter(|peer| !peer.is_up() && !peer.is_gone());
        let down: Vec<NodeId> = down.map(|peer| peer.id.clone()).collect();
        if down.is_empty() {
            return down;
        }
        self.ask_all(layout).await;
        let mut up = self.all_reported(layout).into_iter().filter(|(id, _)| !down.contains(id));
        let do_keys_wait = up.any(|(_, it)| it.status.damaged_keys > it.status.lost_keys);
        if do_keys_wait { down } else { Vec::new() }
    }
}
