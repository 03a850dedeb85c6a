//! Keeps the names of options the same in every command.

use std::collections::BTreeMap;

use clap::Command;

/// Spellings that no option may have, each with the name to use.
const SYNONYMS: [(&str, &str); 11] = [
    ("carried", "distributed"),
    ("spec", "file"),
    ("spec-file", "file"),
    ("format", "output"),
    ("json", "output"),
    ("folder", "dir"),
    ("directory", "dir"),
    ("assume-yes", "yes"),
    ("wait", "timeout"),
    ("preview", "dry-run"),
    ("cluster", "context"),
];

/// Every command, with the words that invoke it.
fn commands() -> Vec<(String, Command)> {
    let mut program = crate::arguments::command();
    program.build();
    let (mut all, mut pending) = (Vec::new(), vec![(String::new(), program)]);
    while let Some((path, command)) = pending.pop() {
        for child in command.get_subcommands().filter(|child| child.get_name() != "help") {
            let path = format!("{path} {}", child.get_name()).trim().to_owned();
            pending.push((path, child.clone()));
        }
        all.push((path, command));
    }
    all
}

fn has(command: &Command, long: &str) -> bool {
    command.get_arguments().any(|argument| argument.get_long() == Some(long))
}

#[test]
fn no_option_uses_a_synonym() {
    for (path, command) in commands() {
        for (synonym, name) in SYNONYMS {
            // `status --wait` is a switch, and `--timeout` limits it.
            // With `--endpoints`, `--cluster` is etcdctl's switch.
            let is_distinct = path == "status" && synonym == "wait"
                || synonym == "cluster" && has(&command, "endpoints");
            assert!(
                is_distinct || !has(&command, synonym),
                "{path}: use --{name} instead of --{synonym}"
            );
        }
    }
}

#[test]
fn a_short_option_means_the_same_everywhere() {
    let mut meanings = BTreeMap::new();
    for (path, command) in commands() {
        for argument in command.get_arguments() {
            let (Some(short), Some(long)) = (argument.get_short(), argument.get_long()) else {
                continue;
            };
            // `logs -f` and `events -f` follow, as `tail -f` does.
            if !matches!((path.as_str(), short), ("logs" | "events", 'f')) {
                let first = meanings.entry(short).or_insert_with(|| long.to_owned());
                assert_eq!(first, long, "{path}: -{short}");
            }
        }
    }
}

#[test]
fn related_options_come_together() {
    for (path, command) in commands() {
        if has(&command, "agent") && path != "context add" {
            for long in ["context", "cert", "key", "cacert", "file"] {
                assert!(has(&command, long), "{path} has --agent but no --{long}");
            }
        }
        let uses_sudo = has(&command, "ssh") && path != "context add";
        assert_eq!(has(&command, "sudo-password-file"), uses_sudo, "{path}");
        assert!(!has(&command, "confirm") || has(&command, "yes"), "{path} lacks --yes");
    }
}

/// The manual of 1.3 mentions it.
#[test]
fn the_earlier_name_of_distributed_still_parses() {
    let words = ["etcd-manager", "pki", "rotate", "drop", "--carried"];
    crate::arguments::command().try_get_matches_from(words).unwrap();
}

#[test]
fn endpoints_exclude_the_agents_and_change_the_tls_rules() {
    for (line, is_valid) in [
        ("status --endpoints a:1 --cacert ca", true),
        ("status --cacert ca", false),
        ("status --endpoints a:1 --watch", false),
        ("doctor --endpoints=a:1 --agent b", false),
        ("doctor --user root", false),
        ("backup create --file f", true),
        ("backup create --to d", false),
        ("backup create --to d --file f", false),
        ("backup create --endpoints a:1 --to d --keep-last 1", true),
        ("backup create --endpoints a:1 --to d --no-encryption --key-file k", false),
        ("backup create --endpoints a:1 --to d --keep-last 0", false),
        ("backup create --endpoints a:1 --to d --name ../x", false),
    ] {
        let words =
            Vec::from_iter(["m"].into_iter().chain(line.split(' ')).map(std::ffi::OsString::from));
        let program = super::endpoints::adapt(crate::arguments::command(), &words);
        assert_eq!(program.try_get_matches_from(words).is_ok(), is_valid, "{line}");
    }
}
