//! Checks that system tests take the manager's wording from tests/it/harness/phrases, and that those phrases are current.

use std::path::Path;

use super::{files, none, read, short};

const CATALOGUE: &str = "tests/it/harness/phrases";

/// The crates that contain the manager's messages.
const MANAGER: &[&str] = &[
    "agent",
    "backup",
    "bucket",
    "cli",
    "control",
    "host",
    "lineage",
    "plan",
    "spec",
    "supervise",
];

/// Texts of etcd and of the operating system that the manager's source also contains.
const NOT_OURS: &[&str] = &["no space left", "server is stopping", "watch was canceled"];

/// Prefixes of the paths in tests/it that may still quote the manager's messages.
const UNCONVERTED: &[&str] = &[
    "deltas",
    "flags.rs",
    "harness/hosts",
    "lifecycle",
    "many.rs",
    "many/adopted.rs",
    "many/matrix",
    "many/restorable.rs",
    "many/stock_",
    "stock",
    "undo",
    "update.rs",
    "versions",
];

/// The code in a directory without tests and comments, with continued string literals joined.
fn source(directory: &str) -> String {
    let is_test = |path: &Path| path.ends_with("tests.rs") || short(path).contains("/tests/");
    let mut joined = String::new();
    for path in files(directory, ".rs").iter().filter(|path| !is_test(path)) {
        let text = read(path);
        let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        for line in code.lines().map(str::trim_start).filter(|line| !line.starts_with("//")) {
            joined += &line.strip_suffix('\\').map_or_else(|| format!("{line}\n"), str::to_owned);
        }
    }
    joined
}

/// The text of a string literal between its placeholders and punctuation. A message is often
/// assembled from several literals, so only these fragments can be found in the source.
fn fragments(literal: &str) -> impl Iterator<Item = &str> {
    let outside_placeholders = literal.split(['{', '}']).step_by(2);
    let parts =
        outside_placeholders.flat_map(|part| part.split([':', ';', ',', '.', '"', '\\', '`']));
    parts.map(|part| part.trim_matches([' ', '-']))
}

/// The string literals that `line` passes directly to a search method.
fn searched_literals(line: &str) -> Vec<&str> {
    let calls = ["contains(", "matches(", "starts_with(", "ends_with("];
    let arguments = calls.into_iter().flat_map(|call| line.split(call).skip(1));
    let literals =
        arguments.filter_map(|rest| rest.trim_start_matches("&format!(").strip_prefix('"'));
    literals.filter_map(|rest| rest.split('"').next()).collect()
}

/// Whether `literal` quotes three or more consecutive words of `source`. Commands are not prose.
fn quotes(literal: &str, source: &str) -> bool {
    let is_command = |part: &str| part.starts_with("etcd") || part.contains("--");
    let is_prose = |part: &str| part.split(' ').count() >= 3 && !is_command(part);
    fragments(literal)
        .any(|part| is_prose(part) && !NOT_OURS.contains(&part) && source.contains(part))
}

#[test]
fn only_prose_from_the_source_counts_as_a_quote() {
    let source = "cannot stop {node}: the disk is full. Run `etcd-manager defrag now`";
    let is_quote = |line| searched_literals(line).iter().any(|it| quotes(it, source));
    assert!(is_quote(r#"out.contains("n1") && out.contains("n1: the disk is")"#));
    assert!(is_quote(r#"out.matches(&format!("{node}: the disk is full"))"#));
    assert!(!is_quote(r#"out.contains("etcd-manager defrag now")"#));
    assert!(!is_quote(r#"out.contains("a value of the test")"#));
    assert!(!is_quote(r#"ensure!(out.contains(name), "the disk is full")"#));
}

#[test]
fn system_tests_do_not_quote_the_managers_messages() {
    let manager: String = MANAGER.iter().map(|name| source(&format!("src/{name}"))).collect();
    let mut faults = Vec::new();
    for path in files("tests/it", ".rs") {
        let name = short(&path);
        if UNCONVERTED.iter().any(|prefix| name.starts_with(&format!("tests/it/{prefix}"))) {
            continue;
        }
        for (line, number) in read(&path).lines().zip(1..) {
            for literal in searched_literals(line).into_iter().filter(|it| quotes(it, &manager)) {
                faults.push(format!(
                    "{name}:{number}: \"{literal}\": assert on an exit status or JSON, or add a phrase to {CATALOGUE}. If the text is etcd's, add it to NOT_OURS"
                ));
            }
        }
    }
    none(&faults);
}

#[test]
fn every_phrase_is_still_in_the_source() {
    let all = source("src");
    let (mut faults, mut checked) = (Vec::new(), 0);
    for path in files(CATALOGUE, ".rs") {
        for (line, number) in read(&path).lines().zip(1..) {
            let quoted = line.split_once('"').and_then(|(_, rest)| rest.rsplit_once('"'));
            let Some((phrase, _)) = quoted else { continue };
            checked += 1;
            for part in fragments(phrase).filter(|part| !all.contains(part)) {
                faults.push(format!(
                    "{}:{number}: no message contains \"{part}\": update the phrase",
                    short(&path)
                ));
            }
        }
    }
    assert!(checked > 100, "{checked} phrases");
    none(&faults);
}
