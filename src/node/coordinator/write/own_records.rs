//! Reads the minter's own records into memory, so that the mint holds no lock while it waits for the disk.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;

use futures_util::future::poll_immediate;
use tokio::time::timeout;

use crate::coordinator::write::bundle::{PendingWrite, WriteBundle};
use crate::layout::Place;
use crate::replica::reading::{COLD_WAIT, warm_with_rows};
use starling_storage::Space;
use starling_storage::schema::record_key;

impl WriteBundle {
    /// Prefetches the records beside the read before the write, so that all disks work at the same time. Never ends.
    pub(super) fn prefetch_own_records(&self) -> impl Future<Output = Infallible> + use<> {
        let store = Arc::clone(&self.coordinator.disk.store);
        let keys = self.writes.iter().map(|it| record_key(it.set.vnode, it.path())).collect();
        async move {
            store.warm(Space::Records, keys).await;
            std::future::pending().await
        }
    }

    /// Waits until the records of several keys are in memory. Requests whose records are cached don't wait long for the others,
    /// which then go on in a bundle of their own.
    pub(super) async fn warm_own_records(&mut self) {
        let replica = Arc::clone(&self.coordinator.replica);
        let generation = Arc::clone(&self.generation);
        let place_of = |it: &PendingWrite| Place::new(it.set.vnode, it.path().clone());
        let places: Vec<Place> = self.writes.iter().map(place_of).collect();
        // If the generation has ended, the mint is refused.
        let mut warming = pin!(generation.interrupt(warm_with_rows(&replica, places.iter())));
        if self.is_gathered {
            if poll_immediate(&mut warming).await.is_some() {
                return;
            }
            let are_cached: Vec<bool> =
                places.iter().map(|it| replica.is_cached(it.key())).collect();
            if are_cached.contains(&true) && are_cached.contains(&false) {
                if timeout(COLD_WAIT, warming).await.is_err() {
                    let mut are_cached = are_cached.into_iter();
                    let cold =
                        self.writes.extract_if(.., |_| are_cached.next() == Some(false)).collect();
                    self.split_off(cold);
                }
                return;
            }
        }
        warming.await;
    }
}
