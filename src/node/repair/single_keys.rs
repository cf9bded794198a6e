//! Repairs one key from other replicas before it is read, while its vnode still awaits its first comparison with them
//! (`replica/uncompared.rs`).

use std::sync::Arc;

use futures_util::future::join_all;
use tokio::time::Instant;

use crate::layout::{Peer, Place};
use crate::repair::Repair;
use crate::replica::uncompared::FetchKey;
use starling_peer::Condition;
use starling_peer::messages::{Answer, Request};
use starling_storage::BoxFuture;

impl FetchKey for Repair {
    fn fetch_key(
        self: Arc<Self>,
        place: Place,
        mut from: Vec<Arc<Peer>>,
        deadline: Instant,
    ) -> BoxFuture<'static, ()> {
        from.retain(|peer| self.peers.transport.condition(&peer.address()) == Condition::Good);
        Box::pin(async move {
            join_all(from.iter().map(|peer| self.fetch_from(peer, &place, deadline))).await;
        })
    }
}

impl Repair {
    /// Merges a peer's record if it has a version that this node has not seen. Values are sent only then.
    async fn fetch_from(&self, peer: &Arc<Peer>, place: &Place, deadline: Instant) -> Option<()> {
        let at = self.layout.get()?.stamp;
        let inspect = Request::Inspect { path: place.path.clone() };
        let Answer::Held(held) = self.peers.call(&at, peer, inspect, deadline, None).await.ok()?
        else {
            return None;
        };
        let own = self.replica.inspect(place).await?;
        if held.versions.iter().all(|version| own.context().contains(version.dot)) {
            return Some(());
        }
        drop(own);
        let take = Request::Take { path: place.path.clone(), table: place.vnode.table };
        let Answer::Taken(taken) = self.peers.call(&at, peer, take, deadline, None).await.ok()?
        else {
            return None;
        };
        self.replica.merge(&at, place, taken?, &peer.id, deadline).await.ok().map(drop)
    }
}
