//! P19 in an exact bucket: a session's guarantees hold across keys, and no read exceeds its `max_staleness`.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use super::Stage;
use super::clients::{ExactClients, KEYS, path};
use crate::evidence::Violation;
use crate::sessions::{AskedFreshness, NAME};
use starling_node::operation::{Get, Service};

/// Reads the shared keys until the other clients are done.
pub(super) async fn read(
    stage: Stage,
    clients: Arc<ExactClients>,
    seed: u64,
) -> Result<(), Violation> {
    let mut random = StdRng::seed_from_u64(seed);
    let mut token: Option<String> = None;
    let mut seen: u64 = 0;
    while !clients.are_done.load(Ordering::Relaxed) {
        sleep(Duration::from_millis(random.random_range(0..10))).await;
        let members = stage.members();
        let key = KEYS[random.random_range(0..KEYS.len())];
        let asked = AskedFreshness::draw(token.as_deref(), &mut random);
        let horizon = asked.horizon();
        let demand = asked.token.as_ref().map(|_| seen);
        let reading = stage.through(
            members[random.random_range(0..members.len())],
            async move |node, bucket| {
                let path = path(&bucket, key);
                let terms = asked.terms(&node, &path, 0)?;
                node.get(Get { path, version: None, with_bodies: true, terms }).await.ok()
            },
        );
        let Some(got) = reading.await.flatten() else { continue };
        // A read that races with the creation of its key finds no revision.
        let Some(shown) = got.exact.map(|read| read.revision).filter(|it| *it > 0) else {
            continue;
        };
        let revisions = clients.revisions.lock();
        let mut later = revisions.range(shown + 1..).filter(|(_, (of, _))| of == key);
        if let Some((missed, _)) =
            later.find(|(it, (_, at))| Some(**it) <= demand || Some(*at) < horizon)
        {
            let text = format!(
                "{key} is shown at revision {shown}, without {missed}; the session had {demand:?}"
            );
            return Err(Violation::new(NAME, text));
        }
        if demand.is_some() {
            token = got.freshness.session.map(String::from);
            seen = seen.max(shown);
        }
    }
    Ok(())
}
