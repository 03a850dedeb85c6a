//! Compares the table of flags, feature gates and defaults with the real binaries.

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Context, Result};
use base::{
    flags::{self, Flag},
    versions::Program,
};

use crate::harness::{
    child::Process,
    oracle::{self, Kind},
};

const KINDS: [Kind; 6] =
    [Kind::Real33, Kind::Real34, Kind::Real35, Kind::Real36, Kind::Real37, Kind::Ours];

/// Runs a server until it exits, and returns its output.
fn output(kind: Kind, arguments: &[&str], environment: &[(String, String)]) -> Result<String> {
    let directory = tempfile::tempdir()?;
    let arguments: Vec<String> = arguments.iter().map(|&it| it.to_owned()).collect();
    let log = directory.path().join("log");
    let mut process = Process::start(&oracle::server(kind)?, &arguments, environment, &log)?;
    process.wait(Duration::from_secs(30))?;
    Ok(process.log())
}

fn program(kind: Kind) -> Result<Program> {
    Program::from_version_output(&output(kind, &["--version"], &[])?).context("a version")
}

/// A valid value that is not empty. The heartbeat interval makes the server exit before it starts.
fn sample(program: Program, flag: &Flag) -> &'static str {
    match (flag.name, flag.kind, program.default_of(flag)) {
        ("heartbeat-interval", ..) => "5000",
        (flags::FEATURE_GATES, ..) => "AllBeta=true",
        (_, flags::Kind::Path, _) => "/dev/null/none",
        (_, flags::Kind::Urls, "") => "http://127.0.0.1:1",
        (_, flags::Kind::Members, "") => "a=http://127.0.0.1:1",
        (_, flags::Kind::OneOf(words), "") => words[words.len() - 1],
        (_, _, "") => "x",
        (_, _, default) => default,
    }
}

/// etcd logs each `ETCD_*` variable that it does not read, so one run tests every name.
#[test]
fn each_binary_reads_exactly_the_names_in_the_table() -> Result<()> {
    let aliases = flags::ALIASES.iter().map(|alias| alias.name);
    let names: Vec<&str> = flags::settings()
        .map(|flag| flag.name)
        .chain(aliases)
        .filter(|name| !["config-file", "version"].contains(name))
        .collect();
    for kind in KINDS.into_iter().filter(|kind| *kind != Kind::Ours) {
        let program = program(kind)?;
        let variable = |name: &&str| {
            let value = sample(program, flags::setting(name)?);
            Some((flags::variable_of_name(name), value.to_owned()))
        };
        let environment: Vec<(String, String)> = names.iter().filter_map(variable).collect();
        let log = output(kind, &[], &environment)?;
        let warnings: Vec<&str> =
            log.lines().filter(|line| line.contains("unrecognized environment variable")).collect();
        for name in &names {
            let assignment = format!("{}=", flags::variable_of_name(name));
            let is_read = !warnings.iter().any(|line| line.contains(&assignment));
            assert_eq!(program.flag(name).is_some(), is_read, "{program}: {name}\n{log}");
        }
    }
    Ok(())
}

#[test]
fn the_table_has_the_flags_gates_and_defaults_of_each_help_text() -> Result<()> {
    for kind in KINDS {
        let (program, help) = (program(kind)?, output(kind, &["--help"], &[])?);
        let mut count = 0;
        for line in help.lines().filter_map(|line| line.trim_start().strip_prefix("--")) {
            let name = line.split([' ', '=', ')']).next().unwrap_or_default();
            // The help of 3.7 still lists some flags that it has removed.
            let flag = flags::setting(name).with_context(|| format!("{program} has --{name}"))?;
            count += 1;
            // Help texts are inexact, so only the defaults that changed between versions are compared.
            let default_in = |version: &str| flag.default_of(version);
            let varies = ["3.3.15", "3.4.23", "3.7.5"].map(default_in) != [flag.default; 3];
            if let Some(shown) = line.split('\'').nth(1).filter(|_| varies) {
                assert_eq!(program.default_of(flag), shown, "{program}: {name}");
            }
        }
        assert!(count > 50, "{program}: {help}");
        let gates = help.lines().filter_map(|line| Some(line.trim().split_once("=true|false")?.0));
        let listed = flags::GATES.iter().filter(|gate| program.accepts(gate.releases));
        let listed: BTreeSet<&str> = listed.map(|gate| gate.name).collect();
        assert_eq!(listed, gates.collect::<BTreeSet<_>>(), "{program}");
    }
    Ok(())
}

#[test]
fn the_table_lists_the_flags_that_etcd_node_ignores() -> Result<()> {
    assert_eq!(program(Kind::Ours)?, Program::OURS);
    let help = output(Kind::Ours, &["--help"], &[])?;
    let (mut name, mut ignored) = ("", Vec::new());
    for line in help.lines() {
        if !line.starts_with("    ") {
            name = line.trim_start_matches([' ', '-']).split([' ', '=']).next().unwrap_or_default();
        } else if line.contains("(no effect: ") {
            ignored.push(name);
        }
    }
    // A gate that replaces a flag is listed under that flag.
    ignored.retain(|name| !flags::GATES.iter().any(|it| it.name == *name && it.flag.is_some()));
    assert_eq!(ignored, flags::NO_EFFECT_IN_OURS);
    Ok(())
}
