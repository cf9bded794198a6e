//! Background work that is due before its time. The code that finds this out notes it here, and
//! need not know the part that does the work.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use tokio::sync::Notify;
use tokio::time::Instant;

use starling_types::NodeId;

/// See the module's head.
#[derive(Debug, Default)]
pub struct Due {
    /// A vnode has become incomplete, or a record was found damaged.
    pub mending: Notify,
    /// A hint may be deliverable.
    pub handing_off: Notify,
    /// Replicas are to be compared.
    pub comparing: Notify,
    /// The nodes to compare with, and since when; `None` stands for all nodes.
    comparisons: Mutex<BTreeMap<Option<NodeId>, Instant>>,
}

/// Says that something needs mending when it is dropped.
pub struct MendingDue<'a>(pub &'a Due);

impl Drop for MendingDue<'_> {
    fn drop(&mut self) {
        self.0.mend();
    }
}

impl Due {
    /// Something needs mending.
    pub fn mend(&self) {
        self.mending.notify_one();
    }

    /// Hints may be deliverable: a node may be back, or other nodes hold its keys now.
    pub fn hand_off(&self) {
        self.handing_off.notify_one();
    }

    /// All vnodes shared with a node, or with every node, are to be compared now.
    pub fn compare(&self, node: Option<&NodeId>) {
        let mut comparisons = self.comparisons.lock().unwrap_or_else(PoisonError::into_inner);
        comparisons.insert(node.cloned(), Instant::now());
        drop(comparisons);
        self.comparing.notify_one();
    }

    /// The reasons to compare have changed: what is due has to be worked out again.
    pub fn compare_soon(&self) {
        self.comparing.notify_one();
    }

    /// The comparisons that were asked for since the last call.
    pub fn take_comparisons(&self) -> BTreeMap<Option<NodeId>, Instant> {
        std::mem::take(&mut *self.comparisons.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn what_is_given_up_midway_is_mended_all_the_same() {
        let due = Due::default();
        assert_eq!(due.mending.notified().now_or_never(), None);
        let interrupted = async {
            let _mending = MendingDue(&due);
            std::future::pending::<()>().await;
        };
        assert_eq!(interrupted.now_or_never(), None);
        assert_eq!(due.mending.notified().now_or_never(), Some(()));
    }
}
