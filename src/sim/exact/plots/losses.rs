//! Plots in which a group loses its majority.

use std::collections::BTreeSet;

use super::stage::{until, wait_s};
use super::{Played, ensure};
use crate::exact::Stage;
use crate::world::node_id;
use starling_node::operation::{ChangeRequest, Service};
use starling_protocol::exact::{DiskTag, GroupFounding};
use starling_storage::Space;
use starling_types::NodeId;

fn ids(nodes: &[usize]) -> BTreeSet<NodeId> {
    nodes.iter().copied().map(node_id).collect()
}

impl Stage {
    /// Removes nodes from the ring. Returns as soon as the transition has ended, while they are still voters of the
    /// group.
    async fn remove_until_finish(&self, nodes: &[usize]) -> Played {
        self.apply("removes voters", ChangeRequest { leave: ids(nodes), ..<_>::default() }).await?;
        until("the transition is finished", || self.state().transition.is_none()).await
    }

    async fn give_up(&self, nodes: &[usize]) -> Played {
        nodes.iter().for_each(|node| self.kill(*node));
        let request = ChangeRequest { dead: ids(nodes), accept_loss: true, ..<_>::default() };
        self.apply("declares voters dead, and accepts the loss", request).await
    }

    fn generation(&self) -> Option<u32> {
        self.state().features.exact(&self.bucket).map(|group| group.generation)
    }
}

/// Two voters are cut off just after they leave the ring. The group still needs their votes.
pub(super) async fn leavers_are_cut_off(stage: &Stage) -> Played {
    stage.begin(None).await?;
    let voters = stage.voters().await?;
    let leavers = &voters[..2];
    let stays = voters[2];
    stage.put(stays, "k", "old").await?;
    stage.remove_until_finish(leavers).await?;
    stage.split(leavers, &stage.others(leavers));
    wait_s(6).await;
    let request = ChangeRequest { dead: ids(leavers), ..<_>::default() };
    let applied = stage.through(stays, async |node, _| node.apply(request).await).await;
    let is_refused =
        applied.is_some_and(|it| it.is_err_and(|it| it.to_string().contains("--accept-loss")));
    ensure(is_refused, "most voters were declared dead without --accept-loss")?;
    stage.verdict(stays, "exact-bucket-down").await?;
    stage.give_up(leavers).await?;
    stage.settle(1).await?;
    stage.expect(stays, "k", Some("old")).await
}

/// One member lags, and both up-to-date members lose data. With `is_damaged` their data files are damaged; otherwise
/// their logs are truncated.
pub(super) async fn the_latest_copies_are_hurt(stage: &Stage, is_damaged: bool) -> Played {
    stage.begin(None).await?;
    stage.put(0, "k", "old").await?;
    wait_s(1).await;
    stage.kill(2);
    stage.put(0, "k", "new").await?;
    wait_s(1).await;
    for machine in &stage.world.machines[..2] {
        stage.kill(machine.number);
        if is_damaged {
            machine.doubt_at_next_start(Space::Exact)
        } else {
            machine.cut_log_at_next_start()
        }
    }
    (0..3).for_each(|node| stage.power_on(node));
    let verdict = stage
        .verdict(2, if is_damaged { "exact-copies-differ" } else { "exact-bucket-lost" })
        .await?;
    stage
        .operate("accepts the loss", async |node, _| node.begin_repair(true).await.is_ok())
        .await?;
    if is_damaged {
        ensure(stage.generation() == Some(0), "a copy was chosen without the operator")?;
        let offered = verdict.advice.iter().filter(|it| it.command.is_some()).count();
        ensure(offered == 2, format!("the status does not offer both copies: {verdict:?}"))?;
        stage
            .operate("chooses", async |node, bucket| {
                node.choose_copy(bucket, node_id(0)).await.is_ok()
            })
            .await?;
    }
    stage.settle(1).await?;
    stage.expect(2, "k", Some("new")).await
}

/// One of two voters loses its disk. The other one founds the group again, and is cut off at once.
pub(super) async fn a_founder_is_alone(stage: &Stage) -> Played {
    stage.begin(Some(2)).await?;
    let [founder, lost] = stage.voters().await?[..] else { unreachable!("n is 2") };
    stage.put(founder, "k", "old").await?;
    stage.kill(lost);
    stage.world.machines[lost].rebuild_at_next_start();
    stage.power_on(lost);
    let is_founded = || {
        let state =
            stage.world.machines[founder].running().and_then(|it| it.serving()?.cluster_state());
        let group = state.as_ref().and_then(|state| state.features.exact(&stage.bucket));
        group.is_some_and(|group| group.generation == 1 && group.founding.is_some())
    };
    until("the group is founded again", is_founded).await?;
    stage.split(&[founder], &stage.others(&[founder]));
    for _ in 0..3 {
        let wrote = stage.send(founder, stage.write_of("alone", "new")).await;
        ensure(wrote.is_err(), format!("a write was acknowledged on one disk: {wrote:?}"))?;
    }
    stage.heal();
    let acks = stage.put(founder, "k", "new").await?.acks;
    ensure((acks.got, acks.required) == (2, 2), format!("the first write has {acks:?}"))?;
    stage.settle(1).await?;
    stage.expect(lost, "k", Some("new")).await
}

/// The only voter dies while leaving. The new replica has all the data, but is still a learner.
pub(super) async fn the_only_voter_dies_as_it_leaves(stage: &Stage) -> Played {
    stage.begin(Some(1)).await?;
    let voter = stage.leader().await?;
    stage.put(voter, "k", "old").await?;
    stage.remove_until_finish(&[voter]).await?;
    stage.give_up(&[voter]).await?;
    stage.settle(1).await?;
    stage.expect(stage.others(&[voter])[0], "k", Some("old")).await
}

/// The group is founded again from one node's copy, and that node dies before any other has the data. The status must
/// report the bucket as down.
pub(super) async fn the_founder_dies(stage: &Stage) -> Played {
    stage.begin(None).await?;
    let voters = stage.voters().await?;
    let other = stage.others(&voters)[0];
    stage.put(other, "k", "kept").await?;
    for node in voters.iter().skip(1) {
        stage.kill(*node);
        stage.world.machines[*node].cut_log_at_next_start();
        stage.power_on(*node);
    }
    stage.verdict(other, "exact-bucket-lost").await?;
    let accepting = stage.through(other, async |node, _| node.begin_repair(true).await);
    let founder = || match stage.state().features.exact(&stage.bucket)?.founding {
        Some(GroupFounding::FromRemnant(id)) => {
            let state = stage.state();
            let node = state.nodes.iter().find(|it| DiskTag::from(it.incarnation) == id.disk())?;
            voters.iter().copied().find(|number| node_id(*number) == node.id)
        }
        _ => None,
    };
    let killing = async {
        until("a founder is named", || founder().is_some()).await?;
        Ok(founder().inspect(|node| stage.kill(*node)))
    };
    let founder = tokio::join!(biased; accepting, killing).1?;
    stage.verdict(other, "exact-bucket-down").await?;
    founder.into_iter().for_each(|node| stage.power_on(node));
    stage.settle(1).await?;
    stage.expect(other, "k", Some("kept")).await
}
