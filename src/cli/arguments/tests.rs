//! Tests of the help text, its examples, and the ways to name a spec file.

use std::path::PathBuf;

use super::*;

#[test]
fn the_command_reference_matches_the_help() {
    let mut page = "# etcd-manager on the command line\n".to_owned();
    let mut program = command().term_width(100);
    program.build();
    let mut add = |command: &mut clap::Command| {
        let help = command.render_long_help().to_string();
        let lines: Vec<&str> = help.lines().map(str::trim_end).collect();
        let name = command.get_display_name().unwrap_or_else(|| command.get_name());
        let title =
            format!("etcd-manager{}", name.trim_start_matches("etcd-manager").replace('-', " "));
        page += &format!("\n## {title}\n\n```text\n{}\n```\n", lines.join("\n").trim());
    };
    add(&mut program.clone());
    for command in program.get_subcommands_mut().filter(|it| it.get_name() != "help") {
        add(command);
        for command in command.get_subcommands_mut().filter(|it| it.get_name() != "help") {
            add(command);
        }
    }
    kept::same_as_kept("../../docs/cli.md", &page);
}

/// Checks the examples of `current` and its subcommands. `path` holds the words that invoke it.
fn check_examples(current: &clap::Command, path: &[&str]) {
    let help = current.get_after_help().map(ToString::to_string).unwrap_or_default();
    let lines = help.lines().map(str::trim).filter(|line| line.starts_with("etcd-manager "));
    let examples: Vec<Vec<&str>> = lines.map(|line| line.split(' ').collect()).collect();
    assert!(!examples.is_empty(), "{path:?} has no example");
    for words in &examples {
        assert!(words.starts_with(path), "{words:?} is not an example of {path:?}");
        if let Err(error) = Arguments::try_parse_from(words) {
            assert_eq!(error.kind(), clap::error::ErrorKind::DisplayHelp, "{words:?}: {error}");
        }
    }
    for child in current.get_subcommands().filter(|child| !child.is_hide_set()) {
        check_examples(child, &[path, &[child.get_name()]].concat());
    }
}

#[test]
fn every_visible_command_has_examples_that_parse() {
    check_examples(&command(), &["etcd-manager"]);
}

#[test]
fn the_command_line_is_consistent() {
    command().debug_assert();
}

#[test]
fn the_spec_is_an_argument_or_an_option_or_cluster_toml() {
    let file = |words: &[&str]| match Arguments::try_parse_from(words).unwrap().command {
        Command::Apply(apply) => apply.spec.file(),
        Command::Logs(logs) => logs.spec_file().clone(),
        other => panic!("{other:?}"),
    };
    assert_eq!(file(&["m", "apply"]), PathBuf::from("cluster.toml"));
    assert_eq!(file(&["m", "apply", "a.toml"]), PathBuf::from("a.toml"));
    assert_eq!(file(&["m", "apply", "-f", "a.toml"]), PathBuf::from("a.toml"));
    assert_eq!(file(&["m", "logs", "n1", "-f"]), PathBuf::from("cluster.toml"));
    assert_eq!(file(&["m", "logs", "n1", "-f", "a.toml"]), PathBuf::from("a.toml"));
    assert_eq!(file(&["m", "logs", "n1", "--file", "a.toml"]), PathBuf::from("a.toml"));
    assert!(Arguments::try_parse_from(["m", "apply", "a", "-f", "b"]).is_err());
}
