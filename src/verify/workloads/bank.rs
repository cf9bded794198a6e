//! Moves money between accounts with atomic batches. Each read covers all accounts, by a batch or a listing, and their
//! total must never change.

use rand::RngExt as _;

use super::{BucketKind, Workload};
use crate::client::Client;
use crate::history::Item;
use crate::judge::Evidence;
use crate::report::{Anomaly, Finding};

pub(super) const WORKLOAD: Workload = Workload {
    name: "bank",
    bucket: BucketKind::Exact,
    step: |client| Box::pin(step(client)),
    check,
};

const ACCOUNTS: [&str; 5] = ["a", "b", "c", "d", "e"];
const FIRST_BALANCE: i64 = 100;

/// Parses an account's balance. The stored value is the balance, a space, and a unique word.
fn balance(account: &Item) -> i64 {
    let number = |value: &String| value.split(' ').next()?.parse::<i32>().ok();
    account.values.first().and_then(number).unwrap_or(0).into()
}

async fn step(client: &mut Client<'_>) {
    let accounts = match client.random.random_bool(0.5) {
        true => client.get_all(&ACCOUNTS).await,
        false => client.list(&ACCOUNTS).await,
    };
    let Some(accounts) = accounts else { return };
    let changes = if accounts.iter().all(|account| account.item.values.is_empty()) {
        accounts.iter().map(|account| (account, FIRST_BALANCE)).collect()
    } else {
        let from = client.random.random_range(0..ACCOUNTS.len());
        let to = (from + client.random.random_range(1..ACCOUNTS.len())) % ACCOUNTS.len();
        let amount = client.random.random_range(1..10);
        vec![(&accounts[from], -amount), (&accounts[to], amount)]
    };
    let writes = changes.into_iter().map(|(account, change)| {
        (account, format!("{} {}", balance(&account.item) + change, client.unique()))
    });
    let writes: Vec<_> = writes.collect();
    client.replace_all(&writes).await;
}

fn check(evidence: &Evidence<'_>) -> Vec<Finding> {
    let reads = evidence.operations.iter().filter(|operation| operation.is_fresh_read());
    let wrong = reads.filter(|read| {
        let is_open = read.items.iter().any(|account| !account.values.is_empty());
        let total: i64 = read.items.iter().map(balance).sum();
        is_open && total != FIRST_BALANCE * ACCOUNTS.len() as i64
    });
    wrong.map(|read| evidence.finding(Anomaly::WrongTotal, None, [*read])).collect()
}
