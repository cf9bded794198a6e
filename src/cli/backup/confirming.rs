//! The command line that carries out an undo that was only shown.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use starling_types::shell;

/// Repeats a command line with other times, and with `--yes`.
pub(super) fn confirming(
    mut typed: impl Iterator<Item = OsString>,
    from: &str,
    to: &str,
) -> String {
    let mut words = Vec::new();
    let mut rest = Vec::new();
    while let Some(word) = typed.next() {
        match word.as_bytes() {
            b"--from" | b"--to" => drop(typed.next()),
            text if text.starts_with(b"--from=")
                || text.starts_with(b"--to=")
                || text == b"--yes" => {}
            // Its value may look like a flag.
            b"--prefix" => words.extend([word].into_iter().chain(typed.next())),
            b"--" => rest.extend([word].into_iter().chain(&mut typed)),
            _ => words.push(word),
        }
    }
    words.extend(["--from", from, "--to", to, "--yes"].map(OsString::from));
    words.iter().chain(&rest).map(shell::quote).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_keeps_all_options_except_the_times() {
        let typed = [
            "undo",
            "my $backups",
            "--from",
            "5m",
            "--to=1m",
            "--prefix",
            "--to",
            "--field",
            "/it's",
            "--",
            "b",
        ];
        let expected =
            r#"undo 'my $backups' --prefix --to --field "/it's" --from A --to B --yes -- b"#;
        assert_eq!(confirming(typed.map(OsString::from).into_iter(), "A", "B"), expected);
    }
}
