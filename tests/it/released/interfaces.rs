//! No command, option, JSON field or metric of a stable release has gone.

use std::{collections::BTreeSet, path::Path};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::{
    harness::{
        ctl::Said,
        hosts::{Hosts, OPERATOR, joined},
        http,
        oracle::{self, Kind},
        release,
    },
    node::restore::run,
};

/// Fields that have a value only while there is something to report.
const OCCASIONAL: [&str; 7] =
    ["advice", "errors", "fsync_ms", "maintenance", "notes", "remedy", "warnings"];

/// Lists the JSON fields of the read-only commands with their types, and the agents' metrics with
/// their labels. `revision` must be restorable.
pub(super) fn fields_and_metrics(hosts: &Hosts, revision: i64) -> Result<BTreeSet<String>> {
    let mut found = BTreeSet::new();
    for command in [
        "status",
        "member list",
        "backup list",
        "backup verify",
        &format!("backup diff --since {revision}"),
        "events",
        "doctor",
        "version",
        "endpoints --client app",
        "pki show",
        "context list",
        "archives list",
        "plan",
    ] {
        let output = hosts.run(&Vec::from_iter(command.split(' ').chain(["--output=json"])))?;
        ensure!(!output.out.is_empty(), "{command}: {output:?}");
        for document in serde_json::Deserializer::from_str(&output.out).into_iter::<Value>() {
            add_fields(
                &document.with_context(|| format!("{command}: {output:?}"))?,
                command,
                &mut found,
            );
        }
    }
    for number in &hosts.numbers {
        let url = format!("http://{}:2377", hosts.host(*number));
        let page =
            joined(hosts.network.on(OPERATOR, move || http::request("GET", &url, "/metrics")))?;
        ensure!(page.code == 200, "{page:?}");
        for sample in page.body.lines().filter(|line| line.starts_with("etcd_")) {
            let unquoted: String = sample.split('"').step_by(2).collect();
            let mut parts = unquoted.split(['{', ',', '}', ' ']);
            let name = parts.next().context("a metric's name")?;
            found.insert(name.to_owned());
            found.extend(
                parts.filter(|it| it.ends_with('=')).map(|label| format!("{name} {label}")),
            );
        }
    }
    Ok(found)
}

fn add_fields(value: &Value, path: &str, found: &mut BTreeSet<String>) {
    let kind = match value {
        Value::Null => return,
        Value::Bool(_) => "boolean",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(items) => {
            items.iter().for_each(|item| add_fields(item, &format!("{path}[]"), found));
            "array"
        }
        Value::Object(fields) => {
            for (name, field) in fields.iter().filter(|it| !OCCASIONAL.contains(&it.0.as_str())) {
                add_fields(field, &format!("{path}.{name}"), found);
            }
            "object"
        }
    };
    found.insert(format!("{path}: {kind}"));
}

fn help(program: &Path, words: &[&str]) -> Result<String> {
    let arguments = Vec::from_iter(words.iter().chain(&["-h"]).map(|&word| word.to_owned()));
    let Said { code, out, err } = run(program.to_owned(), &arguments)?;
    ensure!(code == 0, "{} {words:?}: {err}", program.display());
    Ok(out + &err)
}

/// The words of each line that is indented by this many spaces.
fn indented(text: &str, spaces: usize) -> impl Iterator<Item = std::str::SplitWhitespace<'_>> {
    text.lines()
        .filter(move |line| line.len() - line.trim_start().len() == spaces)
        .map(str::split_whitespace)
}

/// The options in a help text, with their possible values and environment variables.
fn options(text: &str) -> BTreeSet<&str> {
    let lines = indented(text, 2).chain(indented(text, 6));
    let names = lines.flat_map(|words| words.take_while(|word| word.starts_with('-')));
    let lists =
        text.split(['[', ']']).filter(|it| it.starts_with("possible") || it.starts_with("env:"));
    names
        .chain(lists.flat_map(str::split_whitespace))
        .map(|word| word.trim_end_matches(','))
        .collect()
}

/// Compares the help of a command and of its subcommands. Returns the number of options.
fn compare_help(released: &Path, current: &Path, command: &[&str]) -> Result<usize> {
    let (old, new) = (help(released, command)?, help(current, command)?);
    for gone in options(&old).difference(&options(&new)) {
        // A renamed option may remain as a hidden alias.
        let accepts = |words: &[&str]| help(current, &[command, words].concat()).is_ok();
        ensure!(
            gone.starts_with('-') && (accepts(&[gone]) || accepts(&[gone, "1"])),
            "{command:?} has lost {gone}"
        );
    }
    let mut count = options(&old).len();
    let (commands, _) = old.split_once("\nOptions:").unwrap_or_default();
    for name in indented(commands, 2).filter_map(|mut words| words.next()) {
        if name.starts_with(char::is_lowercase) && name != "help" {
            count += compare_help(released, current, &[command, &[name]].concat())?;
        }
    }
    Ok(count)
}

#[test]
fn every_released_command_and_option_is_still_accepted() -> Result<()> {
    for (name, current, least) in
        [("etcd-manager", oracle::manager(), 500), ("etcd-node", oracle::server(Kind::Ours)?, 50)]
    {
        let count = compare_help(&release::program(name)?, &current, &[])?;
        ensure!(count > least, "only {count} options of {name} were compared");
    }
    Ok(())
}
