//! Findings about indexes.

use super::words::list;
use super::{Facts, Finding, UnreadyIndex};
use crate::view::Severity;
use starling_protocol::index::BuildState;
use starling_types::shell;

/// Reports a failed unique index. Omits the conflicting keys, because every authenticated caller can read the verdict.
pub(super) fn failed(facts: &Facts) -> Option<Finding> {
    let UnreadyIndex { bucket, index, has_former, .. } =
        facts.indexes.iter().find(|it| matches!(it.state, BuildState::Failed(..)))?;
    let name = &index.name;
    let act = format!("Unique index {name} of bucket {bucket} has failed: remove the duplicates.");
    let why = match has_former {
        true => {
            "Two keys had the same values under its new declaration. The former one still serves."
        }
        false => {
            "Two keys had the same values when it was built. It enforces nothing, and can't be queried."
        }
    };
    let quoted = |text: &str| shell::quote(text) + " ";
    let mut arguments: String = index.definition.pointers().iter().map(|it| quoted(it)).collect();
    if !index.definition.prefix().is_empty() {
        arguments += &format!("--prefix={}", quoted(index.definition.prefix()));
    }
    let (again, consent) = match has_former {
        true => {
            ("Build the index again, or declare the former one, which the list shows.", " --yes")
        }
        false => ("Build the index again.", ""),
    };
    Some(
        Finding::new(Severity::Warn, "index-failed", facts.data(), act)
            .because(why)
            .advise(
                "First",
                "This names two such keys. If they may share their values, add --prefix below, so that the \
                 index leaves them out. Otherwise change or delete one.",
                Some(format!("starling index list {bucket}")),
            )
            .advise(
                "Then",
                again,
                Some(format!("starling index create {bucket} {name} {arguments}--unique{consent}")),
            ),
    )
}

pub(super) fn building(facts: &Facts) -> Option<Finding> {
    let describe = |UnreadyIndex { bucket, index, state, .. }: &UnreadyIndex| match state {
        BuildState::Building(percent) => {
            Some(format!("{} of bucket {bucket} ({percent} %)", index.name))
        }
        _ => None,
    };
    let all: Vec<String> = facts.indexes.iter().filter_map(describe).collect();
    let act = match &all[..] {
        [] => return None,
        [one] => format!("Index {one} is being built, nothing to do."),
        several => format!("Indexes {} are being built, nothing to do.", list(several, "and")),
    };
    let why = "Queries get 503 until a majority of the replicas has built the index, unless a former unique one \
               serves them. A write waits only if it gives a key a new value in a unique index.";
    Some(Finding::new(Severity::Info, "index-building", facts.data(), act).because(why))
}
