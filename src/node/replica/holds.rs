//! A *hold* pauses removals while a backup makes its checkpoints. During a hold, this node neither purges keys nor
//! deletes data that has moved to another node (correctness, section 8).

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{RwLock, RwLockReadGuard};
use tokio::time::Instant;

use starling_protocol::cluster::StateStamp;
use starling_types::BackupId;

/// A hold ends by itself after this time, because the command that began it may have died.
const LONGEST: Duration = Duration::from_secs(60);

/// Why a removal was not permitted.
pub(crate) const HELD: &str = "a backup is making its checkpoints";

/// The maximum number of concurrent holds.
const MAX_HOLDS: usize = 64;

#[derive(Clone, Copy, Debug)]
struct Hold {
    until: Instant,
    /// The only cluster state in which the hold is valid. Adopting another state may drop vnodes, and a hold can't
    /// delay that.
    at: StateStamp,
}

/// The holds of this node. They are in memory only: a restart ends them.
#[derive(Debug, Default)]
pub(crate) struct Holds {
    held: Mutex<BTreeMap<BackupId, Hold>>,
    /// Read-locked during each removal.
    removing: RwLock<()>,
}

impl Holds {
    /// Permits a removal, or returns `None` during a hold. Keep the guard until the removal is queued.
    pub(crate) fn removal(&self) -> Option<RwLockReadGuard<'_, ()>> {
        let guard = self.removing.try_read().ok()?;
        self.present().is_empty().then_some(guard)
    }

    /// Begins a hold, and waits for the removals that were permitted before. Does not extend a hold that exists.
    /// Returns false if there are too many.
    pub(crate) async fn begin(&self, id: BackupId, at: StateStamp) -> bool {
        {
            let mut held = self.present();
            if held.len() >= MAX_HOLDS && !held.contains_key(&id) {
                return false;
            }
            held.entry(id).or_insert(Hold { until: Instant::now() + LONGEST, at });
        }
        drop(self.removing.write().await);
        true
    }

    /// Counts the holds other than `id`. `None` if hold `id` has ended, or began in another cluster state.
    pub(crate) fn beside(&self, id: BackupId, at: &StateStamp) -> Option<usize> {
        let held = self.present();
        held.get(&id).filter(|hold| hold.at == *at).map(|_| held.len() - 1)
    }

    /// Ends a hold, if it exists.
    pub(crate) fn end(&self, id: BackupId) {
        self.present().remove(&id);
    }

    fn present(&self) -> MutexGuard<'_, BTreeMap<BackupId, Hold>> {
        let mut held = self.held.lock();
        held.retain(|_, hold| Instant::now() < hold.until);
        held
    }
}
