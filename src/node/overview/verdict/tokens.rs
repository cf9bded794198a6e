//! Tokens that are about to expire.

use super::words::{count, span};
use super::{ExpiringToken, Facts, Finding};
use crate::view::Severity;

/// Reports the token that expires next.
pub(super) fn expires(facts: &Facts) -> Option<Finding> {
    let first = facts.expiring_tokens.iter().min_by_key(|token| token.seconds)?;
    let ExpiringToken { id, name, seconds, is_renewed } = first;
    let left = span(*seconds);
    let why = match facts.expiring_tokens.len() - 1 {
        0 => "From then on, its clients get 401.".to_owned(),
        more => format!(
            "From then on, its clients get 401. {} will follow.",
            count(more as u64, "more token")
        ),
    };
    let of = |act| Finding::new(Severity::Warn, "token-expires", facts.data(), act).because(&why);
    let finding = match is_renewed {
        true => of(format!("Finish renewing the token {name}: the old one expires in {left}.")),
        false => of(format!("Renew the token {name}: it expires in {left}.")).advise(
            "First",
            "Create a second token with the same name. `starling token list` shows its rights and buckets.",
            Some("starling token create NAME --rights RIGHTS --buckets BUCKETS --expires 90d".into()),
        ),
    };
    let revoke = Some(format!("starling token revoke {id}"));
    Some(finding.advise(
        "Then",
        "Give the new token to the clients, and revoke the old one.",
        revoke,
    ))
}
