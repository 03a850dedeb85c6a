//! Checks that system tests take the manager's wording from tests/it/harness/phrases, and that those phrases are current.
//! Also checks that the manager does not search for its own wording.

use std::{collections::HashSet, path::Path};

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
    "ops",
    "pki",
    "plan",
    "spec",
    "supervise",
];

/// Texts that resemble the manager's but cannot be reworded: they come from etcd, gRPC, the
/// operating system or an older build.
const FIXED_TEXTS: &[&str] = &[
    "cluster is full",
    "couldn't find local name",
    "discovery: cluster is full",
    "does not have permission",
    "failed to apply",
    "flag provided but not defined",
    "has already been bootstrapped",
    "no space left",
    "published local member",
    "ready to serve client requests",
    "server is stopping",
    "starting an etcd",
    "the copy does not serve",
    "took too long",
    "user add app",
    "watch was canceled",
];

/// The phrases that the manager may search for, because they reach it only as text: from etcd, ssh,
/// sudo, the operating system, a library or a file.
const EXTERNAL_TEXTS: &[&str] = &[
    " has already been bootstrapped",
    " lost leader ",
    "/etcd-manager agent",
    "Connection refused",
    "Host key verification failed",
    "Restored data doesn't match checksum",
    "array table",
    "auth: permission denied",
    "became active",
    "been compacted",
    "connect failed",
    "corrupt message",
    "created by ",
    "etcd-manager agent --",
    "etcdserver: permission denied",
    "failed to lookup address",
    // Ours, but it arrives inside an error of tonic.
    "no TLS handshake",
    "not supported for learner",
    "refused by peer",
    "required revision has been compacted",
    "starting an etcd server",
    // The replacement of a text from zstd.
    "the file's content does not match its checksum",
    "tunnel error",
    "unable to resolve",
    "x509: certificate has expired",
    "| no effect: ",
];

/// The constants with several words that the manager may search for.
const FIXED_CONSTANTS: &[&str] = &[
    // Released agents send or have stored these.
    "BLOCKED",
    "COULD_NOT_VERIFY",
    "NOT_ARCHIVED",
    // These are in files.
    "INSTALL_IN",
    "LOCAL_BACKUPS",
    // This comes from etcd.
    "VERSION_MARK",
];

/// Functions and macros whose string arguments describe a step or a failure of the test.
const DESCRIBERS: &[&str] = &[
    "anyhow",
    "assert",
    "assert_eq",
    "assert_ne",
    "await_status",
    "bail",
    "context",
    "ensure",
    "ensure_safety",
    "expect_err",
    "unavailable",
    "until",
    "until_blocking",
    "with_context",
];

/// Methods that search a string for their argument.
const SEARCHES: &[&str] = &[
    "contains",
    "ends_with",
    "find",
    "matches",
    "replace",
    "replacen",
    "rsplit_once",
    "split_once",
    "starts_with",
    "strip_prefix",
    "strip_suffix",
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

/// A string literal in a test.
struct Literal<'a> {
    text: &'a str,
    /// The innermost enclosing call other than `format!`. Empty inside a tuple or an array.
    callee: &'a str,
    line: usize,
}

/// The length of a string literal's contents, given the code after its opening quote.
fn literal_length(rest: &str) -> usize {
    let mut is_escaped = false;
    let is_end = |letter| {
        let is_end = letter == '"' && !is_escaped;
        is_escaped = letter == '\\' && !is_escaped;
        is_end
    };
    rest.find(is_end).unwrap_or(rest.len())
}

/// The string literals in `code`, except raw ones.
fn literals(code: &str) -> Vec<Literal<'_>> {
    let (mut found, mut callees, mut at) = (Vec::new(), Vec::new(), 0);
    while at < code.len() {
        let (before, rest) = code.split_at(at);
        let through = |end: &str| rest.find(end).map_or(rest.len(), |start| start + end.len());
        at += match rest.as_bytes() {
            [b'/', b'/', ..] => through("\n"),
            [b'r', b'#', b'"', ..] => through("\"#"),
            [b'\'', b'\\', _, b'\'', ..] => 4,
            [b'\'', _, b'\'', ..] => 3,
            [b'"', ..] => {
                let contents = rest.split_at(1).1;
                let text = contents.split_at(literal_length(contents)).0;
                let callee = callees.iter().copied().rfind(|name| *name != "format");
                let line = before.matches('\n').count() + 1;
                found.push(Literal { text, callee: callee.unwrap_or_default(), line });
                text.len() + 2
            }
            [b'(' | b'[', ..] => {
                let is_separator = |letter: char| !letter.is_alphanumeric() && letter != '_';
                callees.extend(before.trim_end_matches('!').rsplit(is_separator).next());
                1
            }
            [b')' | b']', ..] => {
                callees.pop();
                1
            }
            _ => rest.chars().next().map_or(1, char::len_utf8),
        };
    }
    found
}

fn is_letter(letter: char) -> bool {
    letter.is_ascii_alphabetic() || letter == '\''
}

/// Source code with an index, because searching all of it for each literal takes too long.
struct Indexed<'a> {
    text: &'a str,
    /// Every three consecutive words, ignoring punctuation.
    runs: HashSet<Vec<&'a str>>,
}

impl<'a> Indexed<'a> {
    fn new(text: &'a str) -> Self {
        let words = text.split(|letter| !is_letter(letter)).filter(|word| !word.is_empty());
        Self { text, runs: words.collect::<Vec<_>>().windows(3).map(<[_]>::to_vec).collect() }
    }
}

/// Whether `literal` quotes `source`. Three consecutive words suffice if the test searches for the
/// literal. Elsewhere, as in a table of cases, a whole fragment of at least three words must match.
fn quotes(literal: &Literal<'_>, source: &Indexed<'_>) -> bool {
    let is_command =
        |part: &str| part.starts_with("etcd") || part.starts_with("ctl ") || part.contains("--");
    let is_quote = |part: &str| {
        let words: Vec<&str> = part.split_whitespace().collect();
        let mut runs = words.windows(3).filter(|run| source.runs.contains(*run));
        if SEARCHES.contains(&literal.callee) {
            runs.any(|run| source.text.contains(&run.join(" ")))
        } else {
            runs.next().is_some() && source.text.contains(part)
        }
    };
    !DESCRIBERS.contains(&literal.callee)
        && fragments(literal.text)
            .any(|part| !is_command(part) && !FIXED_TEXTS.contains(&part) && is_quote(part))
}

#[test]
fn only_prose_from_the_source_counts_as_a_quote() {
    let source =
        Indexed::new("cannot stop {node}: the disk is full. Run `etcd-manager defrag now`");
    let is_quote = |code| literals(code).iter().any(|it| quotes(it, &source));
    assert!(is_quote(r#"out.contains("n1") && out.contains("n1: the disk is")"#));
    assert!(is_quote(r#"out.matches(&format!("{node}: the disk is full"))"#));
    assert!(is_quote(r#"ensure!(out.split_once('"').contains("the disk is 99% full"))"#));
    assert!(is_quote(r#"for (node, cause) in [("\"n1", "the disk is full")] {}"#));
    assert!(is_quote(r#"await_warning(&managed, "the disk is full")"#));
    assert!(!is_quote(r#"out.contains("etcd-manager defrag now")"#));
    assert!(!is_quote(r#"out.contains("a value of the test")"#));
    assert!(!is_quote(r#"ensure!(out.contains(name), "the disk is full")"#));
    assert!(!is_quote(r#"// out.contains("the disk is full")"#));
}

#[test]
fn system_tests_do_not_quote_the_managers_messages() {
    let manager: String = MANAGER.iter().map(|name| source(&super::crate_dir(name))).collect();
    let manager = Indexed::new(&manager);
    let mut faults = Vec::new();
    for path in files("tests/it", ".rs") {
        let name = short(&path);
        if name.starts_with(CATALOGUE) {
            continue;
        }
        let code = read(&path);
        for Literal { text, line, .. } in literals(&code).iter().filter(|it| quotes(it, &manager)) {
            faults.push(format!(
                "{name}:{line}: \"{text}\": assert on an exit status or JSON, or add a phrase to {CATALOGUE}. If the text is etcd's, add it to FIXED_TEXTS"
            ));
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

fn has_several_words(text: &str) -> bool {
    let joins_words =
        |it: &[u8]| it[0].is_ascii_alphabetic() && it[1] == b' ' && it[2].is_ascii_alphabetic();
    text.as_bytes().windows(3).any(joins_words)
}

/// Whether the string constant has several words. `None` if `code` does not define it.
fn is_prose(name: &str, code: &str) -> Option<bool> {
    let (_, value) = code.split_once(&format!("const {name}: &str ="))?;
    value.split('"').nth(1).map(has_several_words)
}

/// The constants of prose for which `code` searches. It may import them from `all`.
fn searched_constants<'a>(code: &'a str, all: &str) -> Vec<&'a str> {
    let arguments = SEARCHES.iter().flat_map(|method| {
        let calls = Vec::from_iter(code.split(&format!(".{method}(")).skip(1));
        calls.into_iter().filter_map(|rest| rest.split([',', ')']).next())
    });
    let own = arguments.filter(|it| !it.contains("legacy::"));
    let names = own.filter_map(|it| it.trim().rsplit("::").next());
    names
        .filter(|name| name.chars().all(|it| it.is_ascii_uppercase() || it == '_'))
        .filter(|name| is_prose(name, code).or_else(|| is_prose(name, all)) == Some(true))
        .collect()
}

#[test]
fn a_constant_of_prose_counts_as_wording() {
    let all = r#"const HINT: &str = "try it again"; const END: &str = "is over";"#;
    let code = r#"const END: &str = ".gz"; a.ends_with(END); a.replace(other::HINT, "");"#;
    assert_eq!(searched_constants(code, all), ["HINT"]);
}

/// `compat.rs` and `legacy.rs` hold the fixed texts of released builds.
#[test]
fn the_manager_does_not_search_for_its_own_wording() {
    let is_exempt = |path: &Path| {
        ["tests.rs", "compat.rs", "legacy.rs"].iter().any(|name| path.ends_with(name))
            || short(path).contains("/tests/")
    };
    let paths = MANAGER.iter().flat_map(|name| files(&super::crate_dir(name), ".rs"));
    let sources =
        Vec::from_iter(paths.filter(|it| !is_exempt(it)).map(|it| (short(&it), read(&it))));
    let all: String = sources.iter().map(|(_, content)| super::code(content)).collect();
    let mut faults = Vec::new();
    for (path, content) in &sources {
        let code = super::code(content);
        for Literal { text, callee, line } in literals(code) {
            if SEARCHES.contains(&callee)
                && has_several_words(text)
                && !EXTERNAL_TEXTS.contains(&text)
            {
                faults.push(format!(
                    "{path}:{line}: {text:?}: use a type or a code, or extend EXTERNAL_TEXTS"
                ));
            }
        }
        for name in searched_constants(code, &all).iter().filter(|it| !FIXED_CONSTANTS.contains(it))
        {
            faults.push(format!("{path}: {name}: use a type or a code, or extend FIXED_CONSTANTS"));
        }
    }
    none(&faults);
}
