//! Checks the repository conventions. Each failure message states the fix. See CONTRIBUTING.md.
#![expect(clippy::tests_outside_test_module, reason = "this program contains only tests")]

#[path = "tidy/manual.rs"]
mod manual;
#[path = "tidy/owners.rs"]
mod owners;
#[path = "tidy/wording.rs"]
mod wording;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

/// Which crate may import which. The README of each group under src repeats it.
const LAYERS: &[(&str, &[&str])] = &[
    ("base", &[]),
    ("disk", &["base"]),
    ("tls", &["base", "disk"]),
    ("wire", &["base"]),
    ("wal", &["base", "disk", "wire"]),
    ("backend", &["base", "disk", "wire"]),
    ("bolt", &["base", "disk", "wire"]),
    ("state", &["base", "wire", "backend"]),
    ("consensus", &["base", "wire", "wal"]),
    ("lineage", &["base"]),
    ("verdict", &["base"]),
    ("records", &["base", "disk", "lineage"]),
    ("port", &["base", "tls", "wire"]),
    ("peer", &["base", "disk", "tls", "wire", "bolt", "port"]),
    ("datadir", &["base", "disk", "wire", "wal", "backend", "bolt", "state", "lineage", "records"]),
    // Only `ops` may import it, so that no agent runs a rescue (R7).
    ("rescue", &["base", "disk", "wire", "wal", "backend", "bolt", "state", "datadir"]),
    (
        "node",
        &[
            "base",
            "disk",
            "tls",
            "wire",
            "wal",
            "backend",
            "bolt",
            "state",
            "consensus",
            "lineage",
            "records",
            "port",
            "peer",
            "datadir",
        ],
    ),
    ("client", &["base", "tls", "wire", "verdict"]),
    // It can add voters, so no crate of the manager may import it (R6).
    ("ctl", &["base", "disk", "tls", "wire", "wal", "bolt"]),
    ("spec", &["base", "disk", "lineage"]),
    ("bucket", &["disk", "spec"]),
    ("backup", &["base", "disk", "bolt", "wire", "verdict", "spec", "bucket"]),
    ("plan", &["base", "lineage", "spec"]),
    ("supervise", &["base", "disk", "spec"]),
    ("control", &["base", "disk", "wire", "wal", "consensus", "lineage", "spec"]),
    (
        "host",
        &[
            "base",
            "disk",
            "tls",
            "wire",
            "wal",
            "bolt",
            "verdict",
            "lineage",
            "records",
            "client",
            "spec",
            "plan",
            "supervise",
            "control",
        ],
    ),
    (
        "agent",
        &[
            "base",
            "disk",
            "tls",
            "wire",
            "verdict",
            "lineage",
            "client",
            "spec",
            "bucket",
            "backup",
            "plan",
            "supervise",
            "control",
            "host",
        ],
    ),
    ("pki", &["base", "disk", "tls", "spec"]),
    (
        "ops",
        &[
            "base",
            "disk",
            "tls",
            "wire",
            "verdict",
            "lineage",
            "client",
            "spec",
            "bucket",
            "backup",
            "plan",
            "supervise",
            "control",
            "host",
            "agent",
            "pki",
            "rescue",
            "wal",
        ],
    ),
    (
        "cli",
        &[
            "base",
            "disk",
            "tls",
            "wire",
            "lineage",
            "client",
            "spec",
            "bucket",
            "backup",
            "plan",
            "supervise",
            "control",
            "host",
            "agent",
            "pki",
            "ops",
        ],
    ),
];

/// Directories of deterministic decision logic, each with the names that it must not use.
const PURE: &[(&str, &[&str])] = &[
    ("src/node/state", &["tokio::", "std::net", "SystemTime", "Instant", "rand::", "std::fs"]),
    (
        "src/shared/lineage",
        &["tokio", "std::net", "SystemTime", "Instant", "rand::", "std::fs", "HashMap", "HashSet"],
    ),
    (
        "src/manager/plan",
        &["tokio", "client::", "std::net", "SystemTime", "Instant", "rand::", "std::fs", "HashMap"],
    ),
    (
        "src/shared/verdict",
        &["tokio", "std::net", "SystemTime", "Instant", "rand::", "std::fs", "HashMap"],
    ),
    ("src/manager/spec", &["tokio", "Instant", "rand::", "HashMap"]),
];

/// Banned project jargon and its standard replacement. Serialized names keep it via `serde(rename)`.
const PRIVATE_WORDS: &[(&str, &str)] = &[
    ("reign", "leader term"),
    ("decree", "commit as leader"),
    ("heed", "follow"),
    ("wish", "request"),
    ("voice", "progress"),
    ("keeper", "supervisor"),
];

/// Maximum number of lines in a file, excluding its test module.
const FILE_LINES_MAX: usize = 500;

const TOP_LEVEL: &[&str] = &[
    ".cache",
    ".cargo",
    ".ci",
    ".config",
    ".git",
    ".github",
    ".gitignore",
    ".local",
    "CHANGELOG.md",
    "CONTRIBUTING.md",
    "Cargo.lock",
    "Cargo.toml",
    "LICENSE",
    "README.md",
    "SECURITY.md",
    "benches",
    "clippy.toml",
    "config",
    "deny.toml",
    "docs",
    "fuzz",
    "rustfmt.toml",
    "scripts",
    "src",
    "systemd",
    "sysvinit",
    "target",
    "tests",
];

fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

/// The directory of a library crate. It is in the group that the crate belongs to.
fn crate_dir(name: &str) -> String {
    let mut all = ["shared", "node", "manager"].iter().map(|group| format!("src/{group}/{name}"));
    match name {
        "node" => "src/node/server".to_owned(),
        "ctl" => "src/etcdctl".to_owned(),
        _ => all.find(|dir| root().join(dir).is_dir()).expect("a crate of this name"),
    }
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).expect("read a file of the repository")
}

fn files(dir: &str, ending: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut open = vec![root().join(dir)];
    while let Some(dir) = open.pop() {
        let items = fs::read_dir(&dir).map_err(|error| (&dir, error)).expect("read a directory");
        for item in items {
            let path = item.expect("read a directory entry").path();
            if path.is_dir() {
                open.push(path);
            } else if path.to_string_lossy().ends_with(ending) {
                found.push(path);
            }
        }
    }
    found.sort();
    found
}

fn rust_files() -> Vec<PathBuf> {
    ["src", "tests", "benches", "fuzz"].iter().flat_map(|dir| files(dir, ".rs")).collect()
}

fn short(path: &Path) -> String {
    path.strip_prefix(root()).unwrap_or(path).display().to_string()
}

fn none(faults: &[String]) {
    assert!(faults.is_empty(), "\n{}", faults.join("\n"));
}

/// Code of a file without its test module.
fn code(text: &str) -> &str {
    let mut modules = text.match_indices("#[cfg(test)]\nmod").map(|(at, _)| text.split_at(at));
    let is_inline = |module: &str| module.lines().nth(1).is_some_and(|line| line.ends_with('{'));
    modules.find(|(_, module)| is_inline(module)).map_or(text, |(code, _)| code)
}

#[test]
fn every_file_starts_with_a_module_comment() {
    let faults: Vec<String> = rust_files()
        .iter()
        .filter(|path| !read(path).starts_with("//! "))
        .map(|path| {
            format!("{}: start the file with a `//!` comment that describes it", short(path))
        })
        .collect();
    none(&faults);
}

#[test]
fn no_crate_imports_upwards() {
    let mut faults = Vec::new();
    for (name, allowed) in LAYERS {
        let dir = crate_dir(name);
        let manifest = read(&root().join(&dir).join("Cargo.toml"));
        let manifest: toml::Table = manifest.parse().expect("a manifest");
        let dependencies = manifest.get("dependencies").and_then(toml::Value::as_table);
        for dependency in dependencies.into_iter().flat_map(toml::Table::keys) {
            let ours = LAYERS.iter().any(|(layer, _)| layer == dependency);
            if ours && !allowed.contains(&dependency.as_str()) {
                faults.push(format!("{dir}/Cargo.toml: {name} may not import {dependency}"));
            }
        }
        let lints = manifest.get("lints").and_then(|lints| lints.get("workspace"));
        if lints.and_then(toml::Value::as_bool) != Some(true) {
            faults.push(format!("{dir}/Cargo.toml: add `[lints] workspace = true`"));
        }
    }
    none(&faults);
}

#[test]
fn each_group_describes_its_crates_and_their_imports() {
    let mut faults = Vec::new();
    for (name, allowed) in LAYERS {
        let dir = crate_dir(name);
        let readme = format!("src/{}/README.md", dir.split('/').nth(1).expect("a group"));
        let text = read(&root().join(&readme));
        let row = text.lines().find(|line| line.starts_with(&format!("| `{name}` ")));
        let imports = format!("| {} |", allowed.join(", "));
        if !row.is_some_and(|row| row.ends_with(&imports)) {
            faults.push(format!("{readme}: the row of `{name}` must end with {imports}"));
        }
    }
    none(&faults);
}

/// Crates that must have no import cycles, except between a module and its descendants.
const WITHOUT_CIRCLES: &[&str] = &[
    "port",
    "peer",
    "datadir",
    "rescue",
    "node",
    "ctl",
    "spec",
    "plan",
    "supervise",
    "control",
    "host",
    "agent",
    "pki",
    "ops",
    "cli",
];

/// The paths that follow `word` (`crate::` or `super::`) in `text`, with `use` trees expanded.
fn paths_after(text: &str, word: &str) -> Vec<Vec<String>> {
    let mut found = Vec::new();
    for (at, _) in text.match_indices(word) {
        let (mut path, mut outer) = (vec![String::new()], Vec::new());
        for letter in text.get(at + word.len()..).unwrap_or_default().chars() {
            match letter {
                ':' => {
                    if path.last().is_some_and(|part| !part.is_empty()) {
                        path.push(String::new());
                    }
                }
                '{' => outer.push(path.clone()),
                ',' | '}' if !outer.is_empty() => {
                    found.push(std::mem::replace(
                        &mut path,
                        outer.last().cloned().unwrap_or_default(),
                    ));
                    if letter == '}' {
                        outer.pop();
                        path = vec![String::new()];
                    }
                }
                letter if letter.is_alphanumeric() || letter == '_' => {
                    path.last_mut().expect("a path has at least one segment").push(letter);
                }
                letter if letter.is_whitespace() && !outer.is_empty() => {}
                _ => break,
            }
        }
        found.push(path);
    }
    found
}

type Imports = BTreeMap<Vec<String>, BTreeSet<Vec<String>>>;

/// Maps each module of a crate to the modules that it imports, excluding ancestors and descendants.
fn imports_of(name: &str) -> Imports {
    let root = root().join(crate_dir(name));
    let module = |path: &Path| -> Vec<String> {
        let inside =
            path.strip_prefix(&root).expect("the file is inside the crate").with_extension("");
        inside.iter().map(|part| part.to_string_lossy().into_owned()).collect()
    };
    let is_code = |path: &&PathBuf| {
        let module = module(path);
        !module.iter().any(|part| ["tests", "fixture", "lib"].contains(&part.as_str()))
    };
    let files: Vec<PathBuf> =
        files(&crate_dir(name), ".rs").iter().filter(is_code).cloned().collect();
    let known: BTreeSet<Vec<String>> = files.iter().map(|path| module(path)).collect();
    let imports = files.iter().map(|path| {
        let own = module(path);
        let text = read(path);
        let lines = code(&text).lines().map(|line| line.split("//").next().unwrap_or_default());
        let text = lines.collect::<Vec<_>>().join("\n");
        let above = own.get(..own.len() - 1).unwrap_or_default();
        let alongside =
            paths_after(&text, "super::").into_iter().map(|path| [above, &path].concat());
        let named = paths_after(&text, "crate::").into_iter().chain(alongside);
        let imported = named.filter_map(|path| {
            let parts = (1..=path.len()).rev();
            parts
                .filter_map(|count| path.get(..count))
                .find(|path| known.contains(*path))
                .map(<[_]>::to_vec)
        });
        let is_other = |other: &Vec<String>| !own.starts_with(other) && !other.starts_with(&own);
        (own.clone(), imported.filter(is_other).collect())
    });
    imports.collect()
}

#[test]
fn files_have_no_import_cycles() {
    let mut faults = Vec::new();
    for name in WITHOUT_CIRCLES {
        faults.extend(cycles(name, imports_of(name)));
    }
    none(&faults);
}

#[test]
fn top_level_modules_have_no_import_cycles() {
    let mut faults = Vec::new();
    for name in ["port", "ctl", "spec", "plan", "control", "agent", "pki", "ops", "cli"] {
        let mut modules = Imports::new();
        for (file, imported) in imports_of(name) {
            let others = imported.iter().filter(|other| other[0] != file[0]);
            modules
                .entry(file[..1].to_vec())
                .or_default()
                .extend(others.map(|it| it[..1].to_vec()));
        }
        faults.extend(cycles(name, modules));
    }
    none(&faults);
}

#[test]
fn commands_do_not_import_each_other() {
    let command = |module: &[String]| module.get(1).filter(|_| module[0] == "commands").cloned();
    let imports = imports_of("cli");
    assert!(imports.keys().any(|file| command(file).is_some()), "no commands were found");
    let mut faults = Vec::new();
    for (file, imported) in imports {
        let Some(own) = command(&file) else { continue };
        for other in imported.iter().filter_map(|it| command(it)).filter(|other| *other != own) {
            faults.push(format!(
                "src/manager/cli/{}.rs imports the command `{other}`: move the shared items out of commands/",
                file.join("/")
            ));
        }
    }
    none(&faults);
}

#[test]
fn ops_and_pki_use_no_argument_parser_or_terminal() {
    let banned =
        ["clap::", "indicatif::", "ratatui::", "IsTerminal", "stdin()", "stdout()", "stderr()"];
    let mut faults = Vec::new();
    for path in ["src/manager/ops", "src/manager/pki"].iter().flat_map(|dir| files(dir, ".rs")) {
        let text = read(&path);
        for word in banned.iter().filter(|word| code(&text).contains(*word)) {
            faults.push(format!(
                "{}: `{word}` belongs in src/manager/cli; use a request or `Reporter`",
                short(&path)
            ));
        }
    }
    none(&faults);
}

fn cycles(name: &str, mut imports: Imports) -> Option<String> {
    assert!(imports.values().any(|it| !it.is_empty()), "{name}: no imports were found");
    // A module that imports no remaining module is not part of a cycle.
    while let Some(free) = imports.iter().find(|(_, others)| others.is_empty()) {
        let free = free.0.clone();
        imports.remove(&free);
        for others in imports.values_mut() {
            others.remove(&free);
        }
    }
    let files = Vec::from_iter(imports.keys().map(|path| path.join("/"))).join(", ");
    (!files.is_empty()).then(|| {
        format!("{name}: {files} import each other: move the shared items into a separate file")
    })
}

#[test]
fn decision_logic_uses_no_io_clock_or_randomness() {
    let mut faults = Vec::new();
    for (dir, banned) in PURE {
        for path in files(dir, ".rs").into_iter().chain([root().join(format!("{dir}.rs"))]) {
            if !path.exists() || path.ends_with("tests.rs") {
                continue;
            }
            let text = read(&path);
            for (at, line) in code(&text).lines().enumerate() {
                let line = line.split("//").next().unwrap_or_default();
                for word in banned.iter().filter(|word| line.contains(*word)) {
                    faults.push(format!(
                        "{}:{}: `{word}` is not allowed in a pure module",
                        short(&path),
                        at + 1
                    ));
                }
            }
        }
    }
    none(&faults);
}

#[test]
fn banned_jargon_is_not_used() {
    let mut faults = Vec::new();
    let all = WITHOUT_CIRCLES.iter().flat_map(|dir| files(&crate_dir(dir), ".rs"));
    for path in all {
        for (at, line) in read(&path).lines().enumerate() {
            let line = line.to_lowercase();
            if line.contains("serde(") {
                continue;
            }
            let words: Vec<&str> = line.split(|letter: char| !letter.is_alphabetic()).collect();
            for (private, word) in PRIVATE_WORDS {
                if words.iter().any(|found| found.starts_with(private)) {
                    let location = format!("{}:{}", short(&path), at + 1);
                    faults.push(format!(
                        "{location}: `{private}` is not a standard term: use {word}"
                    ));
                }
            }
        }
    }
    none(&faults);
}

/// A directory that is created elsewhere may replace one whose disk is not mounted.
#[test]
fn backup_directories_are_created_by_their_owner() {
    let owners = [
        "src/manager/backup/store/root.rs",
        "src/manager/backup/scratch.rs",
        "src/manager/backup/free_space.rs",
    ];
    let mut faults = Vec::new();
    for path in
        ["src/manager/backup", "src/manager/agent/backups"].iter().flat_map(|dir| files(dir, ".rs"))
    {
        let name = short(&path);
        let is_test = ["/tests", "fixture", "fuzz"].iter().any(|it| name.contains(it));
        let text = read(&path);
        let product = text.split("\nmod tests {").next().unwrap_or_default();
        if !is_test && !owners.contains(&&*name) && product.contains("create_dir") {
            faults.push(format!("{name}: use `Directory::create` or `Scratch::choose`"));
        }
    }
    none(&faults);
}

#[test]
fn files_stay_short() {
    let mut faults = Vec::new();
    for path in files("src", ".rs") {
        let text = read(&path);
        let lines = code(&text).lines().count();
        if lines > FILE_LINES_MAX && !path.ends_with("tests.rs") {
            faults.push(format!("{}: {lines} lines of code; split it by role", short(&path)));
        }
    }
    none(&faults);
}

#[test]
fn no_unfinished_marks_and_no_mod_files() {
    let marks =
        [concat!("FIX", "ME"), concat!("TO", "DO"), concat!("XX", "X"), concat!("dbg", "!(")];
    let mut faults = Vec::new();
    for path in rust_files() {
        if path.ends_with("mod.rs") {
            faults.push(format!(
                "{}: name the file after its directory, and move it next to that directory",
                short(&path)
            ));
        }
        let text = read(&path);
        for mark in marks.iter().filter(|mark| text.contains(*mark)) {
            faults.push(format!("{}: {mark}: finish it, or file an issue", short(&path)));
        }
        let ignored = concat!("#[ig", "nore");
        if text.contains(ignored) {
            faults.push(format!("{}: tests must not be ignored", short(&path)));
        }
    }
    none(&faults);
}

/// Otherwise an edit of a page, or a new commit, would recompile the library and its dependants.
#[test]
fn no_library_embeds_the_manual_or_the_commit() {
    let embeds = |line: &&str| {
        (line.contains("include_") && (line.contains("/docs") || line.contains(".md\"")))
            || line.contains("env!(\"ETCD_MANAGER_BUILD")
    };
    let mut faults = Vec::new();
    for path in files("src", ".rs").iter().filter(|it| !short(it).starts_with("src/bin/")) {
        let fault = |line| format!("{}: pass this in from src/bin: {line}", short(path));
        faults.extend(read(path).lines().filter(embeds).map(fault));
    }
    none(&faults);
}

/// A watch channel is locked while `wait_for` calls its closure. A closure that reads other state
/// may lock the same channel again, which deadlocks if a writer is waiting.
#[test]
fn wait_for_closures_use_their_argument() {
    let mut faults = Vec::new();
    for path in files("src", ".rs") {
        for (line, number) in read(&path).lines().zip(1..) {
            if line.contains(concat!("wait_", "for(|_")) {
                let location = short(&path);
                faults.push(format!(
                    "{location}:{number}: check the condition outside the lock, after `changed`"
                ));
            }
        }
    }
    none(&faults);
}

/// `head` and `grep -q` exit before reading all input. The writer then sometimes gets SIGPIPE,
/// which fails the pipeline under `pipefail`.
#[test]
fn no_script_with_pipefail_pipes_into_head_or_grep_q() {
    let scripts = ["scripts", "tests", ".ci"].iter().flat_map(|dir| files(dir, ""));
    let scripts = scripts.chain(["fuzz/run", "fuzz/rustc"].map(|script| root().join(script)));
    let scripts = scripts.filter(|path| !short(path).contains("/testdata/"));
    let mut faults = Vec::new();
    let mut checked = 0;
    for path in scripts.filter(|path| path.extension().is_none_or(|ending| ending == "sh")) {
        let text = read(&path);
        if !text.starts_with("#!") || !text.contains("pipefail") {
            continue;
        }
        checked += 1;
        for (line, number) in text.lines().zip(1..) {
            if line.contains("| grep -q") || line.contains("| head") {
                let location = short(&path);
                faults.push(format!("{location}:{number}: read the whole output, with [[ $(…) == *word* ]] or sed -n 1p"));
            }
        }
    }
    assert!(checked > 5, "{checked} scripts");
    none(&faults);
}

/// The numbers of the safety rules, such as `R4`, that the comments in `text` cite.
fn rules_in(text: &str) -> BTreeSet<u32> {
    let mut found = BTreeSet::new();
    for line in text.lines() {
        let Some((_, comment)) = line.split_once("//") else { continue };
        for word in comment.split(|letter: char| !letter.is_ascii_alphanumeric()) {
            let number = word.strip_prefix('R').and_then(|digits| digits.parse().ok());
            found.extend(number.filter(|number| (1..=21_u32).contains(number)));
        }
    }
    found
}

#[test]
fn safety_rules_cited_in_code_are_listed_in_the_invariants() {
    let invariants = read(&root().join("docs/internals/invariants.md"));
    let mut faults = Vec::new();
    for path in files("src", ".rs") {
        for rule in rules_in(&read(&path)) {
            let row = invariants.lines().find(|line| line.starts_with(&format!("| R{rule} |")));
            let named = row.is_some_and(|row| row.contains("src/"));
            if !named {
                faults.push(format!(
                    "{} enforces R{rule}: name the file (`src/…`) in that rule's row of docs/internals/invariants.md",
                    short(&path)
                ));
            }
        }
    }
    for rule in 1..=21 {
        if !invariants.contains(&format!("| R{rule} |")) {
            faults.push(format!("docs/internals/invariants.md: R{rule} has no row"));
        }
    }
    none(&faults);
}

#[test]
fn paths_in_the_documents_exist() {
    let mut faults = Vec::new();
    for document in [
        "README.md",
        "CONTRIBUTING.md",
        "docs/internals/architecture.md",
        "docs/internals/invariants.md",
        "docs/internals/testing.md",
        "docs/on-disk.md",
        "src/shared/README.md",
        "src/node/README.md",
        "src/manager/README.md",
        "src/etcdctl/README.md",
    ] {
        let text = read(&root().join(document));
        for word in
            text.split(|letter: char| letter.is_whitespace() || "`()|,;\"#".contains(letter))
        {
            let word = word.trim_end_matches(['.', ':']);
            let ours = ["src/", "tests/", "docs/", "benches/", "config/", "scripts/"];
            let checked = ours.iter().any(|dir| word.starts_with(dir))
                && !word.contains(['*', '<', '…', '{', 'N']);
            if checked && !root().join(word).exists() {
                faults.push(format!("{document}: {word} does not exist"));
            }
        }
    }
    none(&faults);
}

#[test]
fn error_codes_and_pages_match() {
    let mut codes: BTreeMap<String, String> = BTreeMap::new();
    for path in files("src", ".rs") {
        let text = read(&path);
        for (at, _) in text.match_indices("\"E-") {
            let rest = text.get(at + 1..).unwrap_or_default();
            let code: String = rest
                .chars()
                .take_while(|c| c.is_ascii_uppercase() || c.is_ascii_digit() || *c == '-')
                .collect();
            if code.chars().any(|c| c.is_ascii_digit()) {
                codes.insert(code, short(&path));
            }
        }
    }
    let mut faults = Vec::new();
    for (code, path) in &codes {
        if !root().join(format!("docs/errors/{code}.md")).exists() {
            faults.push(format!("{path}: {code} needs a page docs/errors/{code}.md"));
        }
    }
    for page in files("docs/errors", ".md") {
        let name = page.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        if name.starts_with("E-") && !codes.contains_key(&name) {
            faults.push(format!("{}: no source file uses the error code {name}", short(&page)));
        }
    }
    none(&faults);
}

#[test]
fn the_top_level_holds_only_what_belongs_there() {
    let items = fs::read_dir(root()).expect("read the repository's root directory");
    let faults: Vec<String> = items
        .filter_map(|item| item.ok()?.file_name().into_string().ok())
        .filter(|name| !TOP_LEVEL.contains(&name.as_str()))
        .map(|name| format!("{name}: does not belong at the top level"))
        .collect();
    none(&faults);
}
