//! Formats lists, durations and sizes for people.

use std::fmt::Display;

pub(super) use crate::view::span;

/// The maximum number of names in a list. A longer list shows its first names, and counts the rest.
const MAX_NAMES: usize = 4;

/// `a`, `a and b`, `a, b and c`, `a, b, c and 9 others`.
pub(super) fn list(nodes: &[impl Display], last: &str) -> String {
    let mut names: Vec<String> = nodes.iter().map(ToString::to_string).collect();
    if names.len() > MAX_NAMES {
        let others = names.len() - (MAX_NAMES - 1);
        names.truncate(MAX_NAMES - 1);
        names.push(format!("{others} others"));
    }
    match names.split_last() {
        None => String::new(),
        Some((only, [])) => only.clone(),
        Some((end, others)) => format!("{} {last} {end}", others.join(", ")),
    }
}

/// `is` for one, `are` for several.
pub(super) const fn are(count: usize) -> &'static str {
    if count == 1 { "is" } else { "are" }
}

/// A number with its noun.
pub(super) fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Like `span`, for a duration that may be under two seconds.
pub(super) fn milliseconds(ms: u64) -> String {
    if ms < 2_000 { format!("{ms} ms") } else { span(ms.saturating_add(500) / 1_000) }
}

/// A size, in the one unit that fits best.
pub(super) fn size(bytes: u64) -> String {
    const UNITS: [(&str, u32); 4] = [("TB", 12), ("GB", 9), ("MB", 6), ("kB", 3)];
    let fits = UNITS.iter().find(|(_, power)| bytes >= 10_u64.pow(*power));
    match fits {
        Some((unit, power)) => format!("{:.1} {unit}", bytes as f64 / 10_f64.powi(*power as i32)),
        None => format!("{bytes} bytes"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use starling_types::NodeId;

    #[test]
    fn lists_use_a_conjunction_and_long_ones_are_truncated() {
        let nodes: Vec<NodeId> =
            (1..=12).map(|i| NodeId::new(&format!("node-{i}")).expect("valid")).collect();
        assert_eq!(list(&nodes[..1], "and"), "node-1");
        assert_eq!(list(&nodes[..2], "or"), "node-1 or node-2");
        assert_eq!(list(&nodes[..4], "and"), "node-1, node-2, node-3 and node-4");
        assert_eq!(list(&nodes, "and"), "node-1, node-2, node-3 and 9 others");
    }

    #[test]
    fn times_and_sizes_have_one_unit() {
        assert_eq!(
            [5, 119, 200, 9_000, 200_000].map(span),
            ["5 s", "119 s", "3 min", "2 h", "2 days"]
        );
        assert_eq!([7, 1_500, 2_000_000].map(size), ["7 bytes", "1.5 kB", "2.0 MB"]);
    }
}
