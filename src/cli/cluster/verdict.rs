//! Formats a node's verdict on its cluster.

use std::fmt::Write as _;

use starling_api::verdict::{Severity, VerdictView};

/// Formats the verdict's sentence, facts, advice and other findings.
pub(super) fn describe(verdict: &VerdictView, colours: bool) -> String {
    let mut text = in_colour(verdict, colours) + "\n";
    let mut add = |line: std::fmt::Arguments<'_>| {
        text.write_fmt(line).expect("writing to a String can't fail");
    };
    if verdict.severity != Severity::Ok {
        add(format_args!("  {}\n", verdict.why));
    }
    for advice in &verdict.advice {
        let command = advice.command.as_ref().map_or_else(String::new, |c| format!(" `{c}`"));
        add(format_args!("  {}: {}{command}\n", advice.label, advice.text));
    }
    for other in &verdict.also {
        add(format_args!("Also: {other}\n"));
    }
    text + "\n"
}

fn in_colour(verdict: &VerdictView, colours: bool) -> String {
    let colour = match verdict.severity {
        Severity::Ok => 32,
        Severity::Info => 36,
        Severity::Warn => 33,
        Severity::Bad => 31,
        Severity::Unknown => 0,
    };
    match colours {
        true => format!("\x1b[1;{colour}m{}\x1b[0m", verdict.sentence),
        false => verdict.sentence.clone(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_sentence_comes_first_and_commands_can_be_copied() {
        let verdict = json!({
            "severity": "warn", "code": "node-down", "sentence": "All data is safe. Start b again.",
            "why": "b is down.", "also": ["c waits to be taken in."],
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
