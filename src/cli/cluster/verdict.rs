//! Formats a node's verdict on its cluster.

use starling_api::verdict::{Severity, VerdictView};
use starling_types::printable::escape_line;

/// Formats the verdict's sentence, facts, advice and other findings.
pub(super) fn describe(verdict: &VerdictView, colours: bool) -> String {
    let mut lines = Vec::new();
    if verdict.severity != Severity::Ok {
        lines.push(format!("  {}", verdict.why));
    }
    for advice in &verdict.advice {
        let command = advice.command.as_ref().map_or_else(String::new, |c| format!(" `{c}`"));
        lines.push(format!("  {}: {}{command}", advice.label, advice.text));
    }
    for other in &verdict.also {
        lines.push(format!("Also: {other}"));
    }
    let details: String = lines.iter().map(|line| escape_line(line) + "\n").collect();
    format!("{}\n{details}\n", in_colour(verdict, colours))
}

fn in_colour(verdict: &VerdictView, colours: bool) -> String {
    let colour = match verdict.severity {
        Severity::Ok => 32,
        Severity::Info => 36,
        Severity::Warn => 33,
        Severity::Bad => 31,
        Severity::Unknown => 0,
    };
    let sentence = escape_line(&verdict.sentence);
    if colours { format!("\x1b[1;{colour}m{sentence}\x1b[0m") } else { sentence }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_sentence_comes_first_and_commands_can_be_copied() {
        let verdict = json!({
            "severity": "warn", "code": "node-down", "sentence": "All data is safe. Start b again.",
            "why": "b is down.", "also": ["c waits to be taken in."], "worst": "warn", "lost_disks": false,
            "advice": [{"label": "It is lost", "text": "Fill it anew.", "command": "starling x"}],
        });
        let verdict: VerdictView = serde_json::from_value(verdict).expect("as nodes answer");
        let text = describe(&verdict, false);
        let expected = "All data is safe. Start b again.\n  b is down.\n  It is lost: Fill it anew. `starling x`\n\
                        Also: c waits to be taken in.\n\n";
        assert_eq!(text, expected);
        assert!(describe(&verdict, true).starts_with("\x1b[1;33mAll data is safe."));
    }
}
