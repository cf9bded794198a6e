//! Makes a backup.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, bail};

use rand::rngs::{StdRng, SysRng};
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::catalog::plan_path;
use super::copy::{Copied, Copying};
use super::documents::{BackupPlan, Completion};
use super::members::{BackupMember, BackupMembers, BeginAgain, describe_absent, note_backup};
use super::naming::{name_at, now_ms};
use super::order::{StoredBackup, followed_by};
use super::target::BackupTarget;
use super::{coverage, delete};
use starling_admin::client::Endpoints;
use starling_admin::errors::in_one_line;
use starling_admin::note;

use starling_types::{BackupId, NodeId};

/// The maximum number of attempts.
const ATTEMPTS: u32 = 6;

/// How long a command with `--only` waits for other backup commands to release their holds on a node. A hold lasts a
/// minute at most.
const LONGEST_WAIT: Duration = Duration::from_secs(180);

pub struct CreateOptions {
    /// Makes the backup even if it may lack acknowledged writes.
    pub partial: bool,
    /// Copies only this node's files.
    pub only: Option<NodeId>,
    /// How many files are copied at once.
    pub jobs: u16,
    /// Set by the recorder, which tells the cluster of the backup only after it has verified it.
    pub by_recorder: bool,
}

/// One attempt, with checkpoints of its own.
struct BackupAttempt<'a> {
    options: &'a CreateOptions,
    nodes: &'a Endpoints,
    target: &'a BackupTarget,
    members: BackupMembers,
    id: BackupId,
    /// Whether to keep this attempt's checkpoints at the end, because the `--only` commands for the other nodes still
    /// need them.
    is_shared: bool,
}

/// The result of an attempt.
pub struct Created {
    pub name: String,
    pub plan: BackupPlan,
    pub copied: Copied,
    /// `None`: other commands have yet to copy their nodes.
    pub completion: Option<Completion>,
    /// Fails if Object Lock does not cover all files. The backup can be restored all the same.
    pub locked: anyhow::Result<()>,
}

/// Makes a backup. Returns `None` if it was stopped.
pub async fn create(
    target: &BackupTarget,
    nodes: &Endpoints,
    options: &CreateOptions,
    stop: &CancellationToken,
) -> anyhow::Result<Option<Created>> {
    let mut random = StdRng::try_from_rng(&mut SysRng)?;
    let mut failed_once = BTreeSet::new();
    let mut left_out = BTreeMap::new();
    let mut attempts = 1;
    loop {
        let attempt = async {
            sleep(Duration::from_secs(u64::from(attempts > 1))).await;
            BackupMembers::find(nodes, left_out.clone()).await
        };
        let Some(members) = stop.run_until_cancelled(attempt).await.transpose()? else {
            return Ok(None);
        };
        let id = BackupId::new(random.random());
        let mut attempt = BackupAttempt { options, nodes, target, members, id, is_shared: false };
        let ended = stop.run_until_cancelled(attempt.run()).await;
        attempt.clean_up().await;
        let again = match ended {
            None => return Ok(None),
            Some(Ok(created)) => {
                created.warn(target);
                return Ok(Some(created));
            }
            Some(Err(error)) => error.downcast::<BeginAgain>()?,
        };
        if attempts == ATTEMPTS {
            bail!("{again}; the backup has failed {ATTEMPTS} times");
        }
        attempts += 1;
        note!(target, "{again}; beginning again");
        if let Some(node) = again.node.filter(|node| !failed_once.insert(node.clone())) {
            left_out.insert(node, again.why);
        }
    }
}

impl BackupAttempt<'_> {
    async fn run(&mut self) -> anyhow::Result<Created> {
        let joined = match &self.options.only {
            Some(node) => self.join(node).await?,
            None => None,
        };
        let (name, plan) = match joined {
            Some(joined) => joined,
            None => self.begin().await?,
        };
        self.members.release("holds", self.id).await;
        let nodes = match &self.options.only {
            Some(node) => std::slice::from_ref(self.member(node)?),
            None => &self.members.present,
        };
        let copying = Copying { target: self.target, name: &name, plan: &plan };
        let copied = copying.copy(nodes, self.options.jobs).await?;
        let locked = self.target.lock_like(&plan_path(&name), &copied.shared).await;
        let locked = locked.with_context(|| {
            format!(
                "backup {name} is stored, but Object Lock may protect its older files for too short a time. The \
                 credentials need s3:GetObjectRetention and s3:PutObjectRetention"
            )
        });
        let completion = copying.complete().await?;
        if self.options.only.is_some() {
            nodes[0].release("checkpoints", plan.id).await;
        } else if completion.is_none() {
            bail!(
                "another command has deleted the backup {name}, or has completed a newer one first"
            );
        }
        if completion.is_some()
            && let Err(error) = self.remove_abandoned(&name).await
        {
            note!(self.target, "can't delete the unfinished backups: {}", in_one_line(&error));
        }
        if completion.is_some()
            && !self.options.by_recorder
            && coverage::gaps(&plan).is_empty()
            && let Err(error) = note_backup(&self.nodes.client()?).await
        {
            note!(
                self.target,
                "the cluster's status does not show this backup: {}",
                in_one_line(&error)
            );
        }
        Ok(Created { name, plan, copied, completion, locked })
    }

    /// Makes the checkpoints, and stores the plan.
    async fn begin(&mut self) -> anyhow::Result<(String, BackupPlan)> {
        // List first, so that no checkpoints are made if the target is unreachable.
        let existing = self.target.backups().await?;
        let mut plan = self.members.make_checkpoints(self.id, now_ms()).await?;
        plan.is_shared = self.options.only.is_some();
        plan.by_recorder = self.options.by_recorder;
        let gaps = coverage::gaps(&plan);
        if !gaps.is_empty() && !self.options.partial {
            let cause = match plan.absent.is_empty() {
                true => "Replicas are incomplete, or have damaged keys".into(),
                false => format!("These nodes take no part: {}", describe_absent(&plan.absent)),
            };
            let why = format!(
                "the backup could lack acknowledged writes: {}. {cause}. `starling cluster status` says what to do; \
                 --partial makes the backup anyway",
                gaps.join("; ")
            );
            // If only exact buckets lack copies, retry: their members may just be starting.
            if gaps == coverage::of_exact_buckets(&plan) {
                return Err(BeginAgain { node: None, why }.into());
            }
            bail!(why);
        }
        let name = name_at(plan.begun_ms);
        plan.follows = followed_by(&name, existing.into_keys());
        if let Some(later) = plan.follows.last() {
            note!(
                self.target,
                "warning: the earlier backup {later} has a later date, so a clock is or was wrong. This backup \
                 counts as the latest"
            );
        }
        self.target.write(&plan_path(&name), &plan).await?;
        self.is_shared = plan.is_shared;
        Ok((name, plan))
    }

    /// With `--only`: finds an unfinished backup that the command for another node has begun. This command then adds
    /// its node's files to that backup.
    async fn join(&self, node: &NodeId) -> anyhow::Result<Option<(String, BackupPlan)>> {
        let member = self.member(node)?;
        self.wait_for_turn().await?;
        let is_own = |it: &StoredBackup| it.cluster() == Some(&self.members.cluster_id);
        let backups = self.target.backups_in_order().await?.into_iter().rev().filter(is_own);
        for StoredBackup { name, plan, .. } in backups.take_while(|it| !it.folder.is_complete) {
            if let Some(plan) = plan.filter(|plan| plan.is_shared && plan.nodes.contains_key(node))
                && member.checkpoint(plan.id).await.is_ok()
            {
                return Ok(Some((name, plan)));
            }
        }
        Ok(None)
    }

    /// Uses the hold on the first available node as a lock: waits until no other backup command has a hold there.
    /// Otherwise `--only` commands that start together would each begin their own backup, and none would be completed.
    async fn wait_for_turn(&self) -> anyhow::Result<()> {
        let began = Instant::now();
        let mut random = StdRng::try_from_rng(&mut SysRng)?;
        for node in &self.members.present {
            while let Ok(hold) = node.hold(self.id).await? {
                if hold.other_holds == 0 {
                    return Ok(());
                }
                node.release("holds", self.id).await;
                if began.elapsed() > LONGEST_WAIT {
                    bail!("other backups keep {} busy; try again later", node.id);
                }
                sleep(Duration::from_millis(random.random_range(100..1_000))).await;
            }
        }
        Ok(())
    }

    fn member(&self, node: &NodeId) -> anyhow::Result<&BackupMember> {
        if let Some(why) = self.members.absent.get(node) {
            bail!("{node} can't take part: {why}");
        }
        let found = self.members.present.iter().find(|member| member.id == *node);
        found.with_context(|| format!("--only {node}: the cluster has no such node"))
    }

    /// Deletes the unfinished backups of this cluster that are older than this one, and their checkpoints. A recorder
    /// deletes only those of recorders.
    async fn remove_abandoned(&self, completed: &str) -> anyhow::Result<()> {
        let mut abandoned = Vec::new();
        let backups = self.target.backups_in_order().await?.into_iter().rev();
        for StoredBackup { name, folder, plan, .. } in backups.skip_while(|it| it.name != completed)
        {
            if !folder.is_complete
                && let Some(plan) = plan
                && plan.cluster_id == self.members.cluster_id
                && (plan.by_recorder || !self.options.by_recorder)
            {
                self.members.release("checkpoints", plan.id).await;
                abandoned.push(name);
            }
        }
        if !abandoned.is_empty() {
            delete::remove_unfinished(self.target, &abandoned).await?;
        }
        Ok(())
    }

    async fn clean_up(&self) {
        self.members.release("holds", self.id).await;
        if !self.is_shared {
            self.members.release("checkpoints", self.id).await;
        }
    }
}

impl Created {
    fn warn(&self, target: &BackupTarget) {
        if !self.plan.absent.is_empty() {
            note!(target, "these nodes took no part: {}", describe_absent(&self.plan.absent));
        }
        self.plan.warn_of_drops(&target.progress);
        for gap in coverage::gaps(&self.plan) {
            note!(target, "the backup is partial: {gap}");
        }
    }
}
