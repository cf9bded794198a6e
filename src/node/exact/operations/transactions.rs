//! Sends a transaction to the group, and repeats it while it waits for the build of a unique index.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::BucketCall;
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::{ExactAnswer, ExactAsk};
use starling_protocol::causality::Intent;
use starling_protocol::exact::{
    KeyOperation, ReceiptAccount, Transaction, TransactionEnd, TransactionOutcome, TransactionTerms,
};
use starling_protocol::operation::{ExactFailure, OperationError};
use starling_types::FeatureLevel;

/// The first pause of a write that waits for an index. Pauses double, because each attempt is an entry of the log.
const FIRST_PAUSE: Duration = Duration::from_millis(25);

impl BucketCall<'_> {
    pub(super) async fn transact(
        &mut self,
        operations: Vec<KeyOperation>,
        intent: Option<Intent>,
        account: Option<ReceiptAccount>,
    ) -> Result<TransactionOutcome, OperationError> {
        let _rows = self.room_for_rows(&operations).await?;
        let exact = self.exact;
        let mut level = self.layout.state.features.level();
        if exact.runtime.instruments.has(PlantedBug::UnbuiltIndexTrusted) {
            level = FeatureLevel::OLDEST;
        }
        let terms =
            TransactionTerms { ttl: exact.layout.ttl_of(self.bucket), level, account, tie_ms: 0 };
        let mut open = exact.open_request(self.group);
        let mut ask =
            ExactAsk::Transact(Transaction { request: open.number, intent, terms, operations });
        // An attempt that runs out of time has an unknown outcome, so the last one keeps half of the time.
        let last_attempt = self.terms.deadline - (self.terms.deadline - Instant::now()) / 2;
        let mut pause = FIRST_PAUSE;
        loop {
            let ExactAnswer::Ended(outcome) = self.ask(&ask).await? else {
                return Err(ExactFailure::Undecided(self.reached()).into());
            };
            let waits = matches!(outcome.end, TransactionEnd::IndexBuilding(_));
            if !waits || Instant::now() >= last_attempt {
                return Ok(outcome);
            }
            sleep(pause.min(last_attempt - Instant::now())).await;
            pause *= 2;
            open = exact.open_request(self.group);
            if let ExactAsk::Transact(transaction) = &mut ask {
                transaction.request = open.number;
            }
        }
    }
}
