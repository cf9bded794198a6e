//! Writes that leave their bundle before they are minted. Each one fails, starts again, or goes back to its sender.

use std::sync::Arc;

use tokio::time::{Instant, sleep, timeout_at};

use super::bundle::{WriteBundle, WriteDriver};
use super::pending::{PendingWrite, unbegun};
use super::{NewWrite, hinted, retried};
use starling_protocol::causality::Receipt;
use starling_protocol::operation::OperationError;

/// A write that has left its step. It holds no turn, and has forgotten what it has read.
pub(super) struct Exit {
    pub pending: Box<PendingWrite>,
    pub reason: ExitReason,
}

#[derive(Clone, Debug)]
pub(super) enum ExitReason {
    /// The write starts again in a bundle of its own. Only there may it wait for a turn, for memory or for a slow replica.
    Alone,
    /// The write starts again, perhaps with another minter.
    Again,
    /// The write was rejected in a round, and starts again. The cause may be an earlier write of the round, which may
    /// itself still fail, so the rejection is not final.
    LeftRound,
    /// This node is sick, and the sender of the forwarded write does not know that yet.
    SteppedAside,
    /// The bucket accepts no writes in this epoch.
    Closed,
    /// No replica can mint the write, and its level is `any`.
    NoMinter,
    /// An earlier attempt of this write was already applied.
    Done(Receipt),
    /// This node's read has not found the versions that the write's session has seen.
    SessionAhead(Box<OperationError>),
    Failed(Box<OperationError>),
}

impl From<OperationError> for ExitReason {
    fn from(error: OperationError) -> Self {
        match error {
            OperationError::SessionAhead(_) => Self::SessionAhead(Box::new(error)),
            _ => Self::Failed(Box::new(error)),
        }
    }
}

impl From<Box<PendingWrite>> for NewWrite {
    fn from(pending: Box<PendingWrite>) -> Self {
        Self { pending, probed: None }
    }
}

impl WriteDriver {
    /// Handles the exits from one step. The writes that simply start again share a bundle.
    pub(super) fn handle_exits(&self, exits: Vec<Exit>) {
        if exits.is_empty() {
            return;
        }
        let may_change_epoch = self.is_epoch_past() && Instant::now() < self.terms.deadline;
        let mut again: Vec<NewWrite> = Vec::new();
        let mut in_next_epoch: Vec<NewWrite> = Vec::new();
        for Exit { mut pending, reason } in exits {
            pending.client.leave_round();
            match reason {
                ExitReason::Done(receipt) => self.spawn_alone(pending, |driver, pending| {
                    retried::answer(driver, pending, receipt)
                }),
                ExitReason::LeftRound => {
                    pending.past.spent_rounds += 1;
                    self.start_alone(pending);
                }
                // Any other reason, even a failure, may hold only in the old epoch. A forwarded write is taken to the new one by
                // its sender.
                _ if may_change_epoch && !pending.origin.is_forwarded() => {
                    in_next_epoch.push(pending.into());
                }
                ExitReason::Closed => in_next_epoch.push(pending.into()),
                ExitReason::SteppedAside => pending.client.send_back(),
                ExitReason::Alone if pending.origin.has_companions => pending.client.send_back(),
                ExitReason::Alone => self.start_alone(pending),
                ExitReason::Again => again.push(pending.into()),
                ExitReason::NoMinter => self.spawn_alone(pending, hinted::keep),
                ExitReason::SessionAhead(error) => self.wait_for_session(pending, *error),
                ExitReason::Failed(error) => fail(&mut pending, *error),
            }
        }
        if !again.is_empty() {
            self.bundle(again).route();
        }
        if !in_next_epoch.is_empty() {
            self.bundle(in_next_epoch).spawn(WriteBundle::start_in_next_epoch);
        }
    }

    /// Handles the exits from a round. Its writes may have any deadlines, so they share no bundle.
    pub(super) fn handle_exits_singly(&self, exits: Vec<Exit>) {
        for exit in exits {
            self.handle_exits(vec![exit]);
        }
    }

    fn start_alone(&self, pending: Box<PendingWrite>) {
        self.bundle(vec![NewWrite::from(pending)]).route();
    }

    /// Starts a write again after a pause, in which the replicas may catch up. It holds no turn meanwhile.
    fn wait_for_session(&self, mut pending: Box<PendingWrite>, error: OperationError) {
        let deadline = self.terms.deadline;
        let Some(pause) = pending.past.session_retries.next_pause(deadline) else {
            return pending.client.answer(Err(unbegun(error)));
        };
        self.spawn_alone(pending, |driver, pending| async move {
            sleep(pause).await;
            driver.start_alone(pending);
        });
    }
}

fn fail(pending: &mut PendingWrite, mut error: OperationError) {
    // The sender would try the next replica after `Overloaded`.
    if matches!(error, OperationError::Overloaded)
        && pending.origin.is_forwarded()
        && pending.keeps_busy_minter()
    {
        error = pending.unminted_timeout();
    }
    pending.client.answer(Err(unbegun(error)));
}

impl WriteBundle<NewWrite> {
    pub(super) async fn start_in_next_epoch(mut self) {
        let current = Arc::clone(&self.driver.coordinator.layout);
        let at = self.driver.terms.at;
        let next = current.present.wait_for(|present| *present != Some(at));
        let layout = timeout_at(self.driver.terms.deadline, next).await.map(|()| current.serving());
        if let Ok(Ok(layout)) = layout {
            self.driver.move_to(layout, self.writes.iter_mut().map(|write| &mut *write.pending));
            return self.route();
        }
        let error = layout.ok().and_then(Result::err);
        for NewWrite { mut pending, .. } in self.writes {
            let bucket = &pending.path().bucket;
            let why =
                format!("the properties of bucket {bucket} are being changed; retry in a moment");
            let error = error.clone().unwrap_or(OperationError::NotReady(why));
            pending.client.answer(Err(unbegun(error)));
        }
    }
}
