//! Signals that trigger background work ahead of its schedule. The sender need not know the part that does the work.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use starling_types::NodeId;

#[derive(Debug, Default)]
pub(crate) struct Due {
    /// A vnode has become incomplete, or a record was found damaged.
    pub refill: Notify,
    /// A hint may be deliverable.
    pub handing_off: Notify,
    /// Replicas are to be compared.
    pub comparing: Notify,
    /// The nodes to compare with, and since when; `None` stands for all nodes.
    comparisons: Mutex<BTreeMap<Option<NodeId>, Instant>>,
}

/// A guard that triggers a repair when it is dropped.
pub(crate) struct RefillDue<'a>(pub &'a Due);

impl Drop for RefillDue<'_> {
    fn drop(&mut self) {
        self.0.refill_now();
    }
}

impl Due {
    /// Triggers the repair of incomplete vnodes and damaged records.
    pub(crate) fn refill_now(&self) {
        self.refill.notify_one();
    }

    /// Triggers hint delivery: a node may be back, or other nodes hold its keys now.
    pub(crate) fn hand_off(&self) {
        self.handing_off.notify_one();
    }

    /// Triggers a comparison of all vnodes shared with a node, or with every node.
    pub(crate) fn compare(&self, node: Option<&NodeId>) {
        let mut comparisons = self.comparisons.lock();
        comparisons.insert(node.cloned(), Instant::now());
        drop(comparisons);
        self.comparing.notify_one();
    }

    /// Makes anti-entropy recompute which comparisons are due.
    pub(crate) fn compare_soon(&self) {
        self.comparing.notify_one();
    }

    /// The comparisons that were asked for since the last call.
    pub(crate) fn take_comparisons(&self) -> BTreeMap<Option<NodeId>, Instant> {
        std::mem::take(&mut *self.comparisons.lock())
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_cancelled_caller_still_triggers_the_repair() {
        let due = Due::default();
        assert_eq!(due.refill.notified().now_or_never(), None);
        let interrupted = async {
            let _refill = RefillDue(&due);
            std::future::pending::<()>().await;
        };
        assert_eq!(interrupted.now_or_never(), None);
        assert_eq!(due.refill.notified().now_or_never(), Some(()));
    }
}
