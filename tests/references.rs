//! Checks that references resolve: citations of docs/internals/correctness.md in comments (sections, rules, names),
//! documents that comments name, and source files that documents name.

use std::fs;
use std::path::{Path, PathBuf};

fn sources(dir: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(dir).expect("readable") {
        let path = entry.expect("readable").path();
        if path.is_dir() {
            sources(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }
}

/// Joins all comments of a file into one line, so that citations that wrap across lines are found.
fn comments(text: &str) -> String {
    let comments = text.lines().filter_map(|line| line.trim_start().strip_prefix("//"));
    let words = comments.flat_map(|line| line.trim_start_matches(['/', '!']).split_whitespace());
    words.collect::<Vec<_>>().join(" ")
}

/// Returns the text of each citation, up to the end of the parenthesis or sentence.
fn citations(comments: &str) -> impl Iterator<Item = &str> {
    let after = comments.split("correctness, section").skip(1);
    after.map(|rest| rest.split([')', '.']).next().unwrap_or_default().trim_start_matches('s'))
}

/// Whether the document contains the target of a citation such as `7, rules 2 and 3`.
fn is_there(document: &str, part: &str) -> bool {
    let number = part.split(|c: char| !c.is_ascii_digit()).find(|number| !number.is_empty());
    let Some(number) = number else { return false };
    let Some((_, section)) = document.split_once(&format!("\n## {number}. ")) else { return false };
    let section = section.split("\n## ").next().unwrap_or_default();
    let has_item = |number: &str| section.contains(&format!("\n{number}. "));
    let has_rules = part.split_once("rule").is_none_or(|(_, rules)| {
        let rules = rules.split(|c: char| !c.is_ascii_digit()).filter(|rule| !rule.is_empty());
        rules.into_iter().all(has_item)
    });
    let has_names = part.split('"').skip(1).step_by(2).all(|name| {
        let name = name.trim_end_matches(',');
        section.to_lowercase().contains(&format!("**{}", name.to_lowercase()))
    });
    has_rules && has_names
}

#[test]
fn rules_cited_in_comments_exist() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let document =
        fs::read_to_string(root.join("docs/internals/correctness.md")).expect("it is there");
    let mut files = Vec::new();
    ["src", "tests", "benches"].iter().for_each(|dir| sources(&root.join(dir), &mut files));
    let mut cited = 0;
    let mut wrong = Vec::new();
    for file in files.iter().filter(|file| !file.ends_with("references.rs")) {
        let text = comments(&fs::read_to_string(file).expect("readable"));
        for citation in citations(&text) {
            cited += 1;
            let parts = citation.split("section ");
            if !parts.into_iter().all(|part| is_there(&document, part)) {
                wrong.push(format!("{}: section{citation}", file.display()));
            }
        }
    }
    assert!(cited > 40, "only {cited} were found");
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn documents_named_in_comments_exist() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut files = Vec::new();
    ["src", "tests", "benches"].iter().for_each(|dir| sources(&root.join(dir), &mut files));
    let mut named = 0;
    let mut wrong = Vec::new();
    for file in files.iter().filter(|file| !file.ends_with("references.rs")) {
        let text = comments(&fs::read_to_string(file).expect("readable"));
        let is_part = |c: char| c.is_ascii_alphanumeric() || ['/', '.', '_', '-'].contains(&c);
        let words = text.split(|c: char| !is_part(c)).map(|word| word.trim_end_matches('.'));
        for page in words.filter(|word| word.len() > 3 && word.ends_with(".md")) {
            named += 1;
            if !["", "docs"].iter().any(|folder| root.join(folder).join(page).exists()) {
                wrong.push(format!("{} names {page}", file.display()));
            }
        }
    }
    assert!(named > 3, "only {named} were found");
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// The files and folders of the source that a page names in backquotes.
fn named_files(page: &str) -> impl Iterator<Item = &str> {
    let quoted = page.split('`').skip(1).step_by(2);
    quoted.filter(|name| name.ends_with(".rs") || name.ends_with('/')).filter(|name| {
        name.chars().all(|c| c.is_ascii_alphanumeric() || ['/', '.', '_', '-'].contains(&c))
    })
}

#[test]
fn files_named_in_documents_exist() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut files = Vec::new();
    ["src", "tests", "benches"].iter().for_each(|dir| sources(&root.join(dir), &mut files));
    // A folder exists if its name occurs in the path of a file.
    let is_there = |name: &str| {
        root.join(name).exists()
            || root.join("src").join(name).exists()
            || files.iter().any(|file| {
                let path = file.strip_prefix(root).expect("below it").display().to_string();
                format!("/{path}").contains(&format!("/{name}"))
            })
    };
    let mut wrong = Vec::new();
    for page in [
        "ARCHITECTURE.md",
        "CONTRIBUTING.md",
        "docs/internals/correctness.md",
        "docs/internals/decisions.md",
    ] {
        let text = fs::read_to_string(root.join(page)).expect("it is there");
        let missing = named_files(&text).filter(|name| !is_there(name));
        wrong.extend(missing.map(|name| format!("{page} names {name}")));
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn retired_names_are_not_used() {
    const RETIRED: [(&str, &str); 6] = [
        ("CallTerms", "CallOptions"),
        ("ChangeTerms", "ChangeOptions"),
        ("Setback", "ExitReason"),
        ("go_on_apart", "split_off"),
        ("change_usual", "change_on_fast_path"),
        ("change_rare", "change_on_slow_path"),
    ];
    let mut files = Vec::new();
    sources(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src/node"), &mut files);
    for file in files {
        let text = fs::read_to_string(&file).expect("readable");
        for (retired, name) in RETIRED {
            assert!(!text.contains(retired), "{}: use {name} for {retired}", file.display());
        }
    }
}
