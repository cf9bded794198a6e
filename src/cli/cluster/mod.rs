//! `starling cluster`.

mod acknowledge;
mod change;
mod explain;
mod invite;
mod recover;
mod repair;
mod repeated;
mod ring;
mod set;
mod status;
mod tasks;
mod upgrade;
mod verdict;
mod wait;
mod waiting;
mod watch;

#[cfg(test)]
mod tests;

use clap::Subcommand;

use super::exit::Outcome;

/// The subcommands of `starling cluster`.
#[derive(Debug, Subcommand)]
pub(super) enum ClusterCommand {
    /// Show whether all data is safe and what to do, then the nodes, their states and their shares
    Status(status::StatusArgs),
    /// Wait until a node is ready and its replicas are equal to the others
    Wait(wait::WaitArgs),
    /// Remove alarms whose cause is gone from the status
    Acknowledge(acknowledge::AcknowledgeArgs),
    /// Change the properties of the cluster
    Set(set::SetClusterArgs),
    /// Show which nodes hold which partition of the ring
    Ring(ring::RingArgs),
    /// Show what a change of the layout would move; changes nothing
    Plan(change::PlanArgs),
    /// Change the layout: add, remove or replace nodes, or set their weights and zones
    Apply(change::ApplyArgs),
    /// Give up the running transition and return to the old layout
    Abort(change::AbortArgs),
    /// Continue after a majority of the nodes was lost for good. Can lose acknowledged writes
    Recover(recover::RecoverArgs),
    /// Show how far an upgrade is, or finish it
    Upgrade(upgrade::UpgradeArgs),
    /// Have all nodes compare their replicas now, and show how far they agree
    Repair(repair::RepairArgs),
    /// Invite a node: print a text with which it gets its certificate and joins
    Invite(invite::InviteArgs),
    /// Show where a key lies and what each replica holds
    Explain(explain::ExplainArgs),
}

pub(super) async fn run(command: ClusterCommand) -> anyhow::Result<Outcome> {
    match command {
        ClusterCommand::Status(args) => status::run(args).await,
        ClusterCommand::Wait(args) => wait::run(args).await,
        ClusterCommand::Acknowledge(args) => acknowledge::run(args).await,
        ClusterCommand::Set(args) => set::run(args).await,
        ClusterCommand::Ring(args) => ring::run(args).await,
        ClusterCommand::Plan(args) => change::plan(args).await,
        ClusterCommand::Apply(args) => change::apply(args).await,
        ClusterCommand::Abort(args) => change::abort(args).await,
        ClusterCommand::Recover(args) => recover::run(args).await,
        ClusterCommand::Upgrade(args) => upgrade::run(args).await,
        ClusterCommand::Repair(args) => repair::run(args).await,
        ClusterCommand::Invite(args) => invite::run(args).await,
        ClusterCommand::Explain(args) => explain::run(args).await,
    }
}
