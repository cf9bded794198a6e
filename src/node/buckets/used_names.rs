//! In a cluster with `declared_only`, lists the names that hold data although they have no properties. A bucket of any
//! other new name can then be set up while nodes are down (correctness, section 10, rule 7).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{bail, ensure};
use bytes::Bytes;
use futures_util::future::try_join_all;
use tokio::time::{Instant, sleep};

use crate::cluster::Register;
use crate::layout::{Layout, Peer};
use crate::parts::CoreParts;
use crate::runtime::runner::{Recurring, Report, RoundOutcome};
use starling_peer::messages::{Answer, Request};
use starling_protocol::cluster::{ChangeError, MOST_USED_NAMES, StateStamp, UsedNames, edited};
use starling_types::Bucket;

const ASK_TIMEOUT: Duration = Duration::from_secs(10);

const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The pause after a search that has found too many names.
const SEARCH_AGAIN_AFTER: Duration = Duration::from_hours(1);

pub(crate) struct UsedNameRounds {
    parts: CoreParts,
    register: Arc<Register>,
    /// The last state in which nothing was left to do.
    done_at: Option<StateStamp>,
    pause: Duration,
}

impl Recurring for UsedNameRounds {
    const NAME: &'static str = "used-names";
    const LOW_PRIORITY: bool = false;

    async fn due(&mut self) {
        self.parts.layout.present.wait_for(|present| *present != self.done_at).await;
        sleep(std::mem::take(&mut self.pause)).await;
    }

    async fn round(&mut self, _report: &Report) -> RoundOutcome {
        let layout = self.parts.layout.get().expect("a serving node has a layout");
        let features = &layout.state.features;
        let is_complete = features.used_names().is_some_and(|used| used.is_complete);
        if !features.is_declared_only() || (is_complete && self.unlisted(&layout).is_empty()) {
            self.done_at = Some(layout.stamp);
            return RoundOutcome::Done;
        }
        match self.go_on(&layout).await {
            Ok(()) => RoundOutcome::Done,
            Err(why) => {
                self.pause = self.pause.max(RETRY_AFTER);
                RoundOutcome::Waiting(why.to_string())
            }
        }
    }
}

impl UsedNameRounds {
    pub(crate) fn new(parts: &CoreParts, register: &Arc<Register>) -> Self {
        let register = Arc::clone(register);
        Self { parts: parts.clone(), register, done_at: None, pause: Duration::ZERO }
    }

    /// The buckets in this node's settings that the list lacks. They take no writes here until they are listed.
    fn unlisted(&self, layout: &Layout) -> Vec<&Bucket> {
        let named = self.parts.runtime.settings.buckets.keys();
        named.filter(|bucket| layout.state.is_unlisted(bucket)).collect()
    }

    async fn go_on(&mut self, layout: &Arc<Layout>) -> anyhow::Result<()> {
        let state = &layout.state;
        let unlisted = self.unlisted(layout);
        if !unlisted.is_empty() {
            let noted = self.register.edit(|features| {
                unlisted.iter().for_each(|bucket| features.note_use(bucket, true));
                Ok(())
            });
            return Ok(noted.await?);
        }
        ensure!(layout.is_first_voter(), "all nodes to search their disks");
        let Some(&UsedNames { since, .. }) = state.features.used_names() else {
            let names = self.parts.runtime.settings.buckets.keys().cloned().collect();
            let used = UsedNames { since: state.epoch, names, is_complete: false };
            let begun = self.register.propose(|state| {
                edited(state, |features| {
                    features.set_used_names(features.used_names().or(Some(&used)).cloned());
                    Ok(())
                })
            });
            return Ok(begun.await.map(drop)?);
        };
        let found = self.search(layout).await?;
        let completed = self.register.propose(|state| {
            let is_same =
                |it: &&UsedNames| it.since == since && self.parts.layout.has_ring_in(state, layout);
            let used =
                state.features.used_names().filter(is_same).ok_or(ChangeError::EpochChanged)?;
            edited(state, |features| {
                let names = &used.names | &found;
                features.set_used_names(Some(UsedNames { since, names, is_complete: true }));
                Ok(())
            })
        });
        if completed.await?.features.used_names().is_none() {
            self.pause = SEARCH_AGAIN_AFTER;
            bail!("fewer than {MOST_USED_NAMES} buckets that have keys and no properties");
        }
        Ok(())
    }

    /// Has all nodes search their records. No record may be on its way meanwhile, in a transition or as a hint: it could
    /// leave a node before that one searches, and reach another afterwards.
    async fn search(&self, layout: &Arc<Layout>) -> anyhow::Result<BTreeSet<Bucket>> {
        let state = &layout.state;
        ensure!(state.transition.is_none() && state.former.is_empty(), "the end of the transition");
        if let Some(down) = layout.others().find(|peer| !peer.is_up()) {
            bail!("{}, which is down", down.id);
        }
        let without_hints =
            async |peer: &Arc<Peer>| match self.ask(layout, peer, Request::Progress).await? {
                Answer::Progress(progress) if !progress.has_hints => Ok(()),
                _ => bail!("the delivery of the hints of {}", peer.id),
            };
        try_join_all(layout.peers.iter().map(without_hints)).await?;
        let found =
            try_join_all(layout.peers.iter().map(|peer| self.search_on(layout, peer))).await?;
        Ok(found.into_iter().flatten().collect())
    }

    async fn search_on(
        &self,
        layout: &Arc<Layout>,
        peer: &Peer,
    ) -> anyhow::Result<BTreeSet<Bucket>> {
        let mut found = BTreeSet::new();
        let mut next = Some(Bytes::new());
        while let Some(from) = next.take().filter(|_| found.len() <= MOST_USED_NAMES) {
            let Answer::UsedNames(names, rest) =
                self.ask(layout, peer, Request::UsedNames(from)).await?
            else {
                bail!("a usable response from {}", peer.id);
            };
            found.extend(names);
            next = rest;
        }
        Ok(found)
    }

    async fn ask(
        &self,
        layout: &Arc<Layout>,
        peer: &Peer,
        request: Request,
    ) -> anyhow::Result<Answer> {
        let answer =
            self.parts.peers.call_in_ring(layout, peer, &request, Instant::now() + ASK_TIMEOUT);
        answer.await.map_err(|failure| anyhow::anyhow!("a response from {}: {failure}", peer.id))
    }
}
