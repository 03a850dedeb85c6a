//! Tests of the help text, its examples, and the ways to name a spec file.

use std::path::PathBuf;

use clap::Arg;

use super::*;
use crate::options::CONNECTION;

fn help_block(mut command: clap::Command) -> String {
    let help = command.render_long_help().to_string();
    let lines: Vec<&str> = help.lines().map(str::trim_end).collect();
    format!("```text\n{}\n```\n", lines.join("\n").trim())
}

fn is_connection(option: &Arg) -> bool {
    option.get_help_heading() == Some(CONNECTION)
}

fn hiding(command: &clap::Command, hides: impl Fn(&Arg) -> bool) -> clap::Command {
    command.clone().mut_args(|option| if hides(&option) { option.hide(true) } else { option })
}

/// The summary, the usage and the option names of a command and its subcommands.
fn reference(command: &clap::Command, parent: &str) -> String {
    if command.get_name() == "help" {
        return String::new();
    }
    let title = format!("{parent} {}", command.get_name());
    let about = command.get_about().map_or_default(ToString::to_string);
    let usage = command.clone().render_usage().to_string();
    let usage = Vec::from_iter(usage.trim_start_matches("Usage:").lines().map(str::trim));
    let mut text = format!("\n## {title}\n\n{about}.\n\n```text\n{}\n```\n", usage.join("\n"));
    let own = command.get_arguments().filter(|it| {
        !(is_connection(it) || it.is_global_set() || it.is_hide_set() || it.get_id() == "help")
    });
    let names = Vec::from_iter(own.filter_map(|it| Some(format!("`--{}`", it.get_long()?))));
    if !names.is_empty() {
        text += &format!("\nOptions: {}.\n", names.join(", "));
    }
    text.extend(command.get_subcommands().map(|child| reference(child, &title)));
    text
}

#[test]
fn the_command_reference_matches_the_help() {
    let layout = clap::Command::default().term_width(WIDTH_MAX);
    let mut program = groups::add_to(command(), &layout).term_width(WIDTH_MAX);
    program.build();
    let find = |name: &str| program.find_subcommand(name).unwrap();
    let shared = hiding(find("status"), |it| !is_connection(it)).help_template("{all-args}");
    let mut page = format!(
        "# etcd-manager on the command line\n\nThis page lists the commands and their options. \
         `etcd-manager COMMAND --help` and the man pages explain each option, and give examples.\n\n\
         ## Shared options\n\nEvery command takes `--yes`, `--verbose` and `--help`. The commands that \
         contact a cluster also take these options.\n\n{}",
        help_block(shared),
    );
    for name in crate::commands::GROUPS.iter().flat_map(|(_, names)| *names) {
        page += &reference(find(name), "etcd-manager");
    }
    golden::assert_golden("../../../docs/commands/cli.md", &page);
}

#[test]
fn every_command_is_under_exactly_one_heading() {
    let mut program = command();
    program.build();
    let mut all: Vec<&str> = program.get_subcommands().map(clap::Command::get_name).collect();
    let mut grouped = crate::commands::GROUPS.map(|(_, names)| names).concat();
    all.sort_unstable();
    grouped.sort_unstable();
    assert_eq!(grouped, all, "update GROUPS");
}

#[test]
fn recover_accepts_a_loss_only_with_a_confirmation() {
    for (options, is_valid) in [
        ("--confirm prod", true),
        ("--confirm prod --accept-loss 3", true),
        ("--confirm prod --yes", true),
        ("--yes --accept-loss any", true),
        ("--accept-loss 3", false),
        ("--confirm prod --dry-run", false),
    ] {
        let words = ["etcd-manager", "recover"].into_iter().chain(options.split(' '));
        assert_eq!(Arguments::try_parse_from(words).is_ok(), is_valid, "{options}");
    }
}

/// Checks the examples of `current` and its subcommands. `path` holds the words that invoke it.
fn check_examples(current: &clap::Command, path: &[&str]) {
    let help = current.get_after_help().map_or_default(ToString::to_string);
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

#[test]
fn every_advised_command_is_accepted() {
    use host::problem::AdvisedCommand as Advised;
    let word = || "n1".to_owned();
    for flag in [false, true] {
        let (one, many) = (|| flag.then(word), || vec![word(); 2 * usize::from(flag)]);
        // Each arm names the following command, so that the compiler finds a missing one.
        let following = |command: &Advised| {
            Some(match command {
                Advised::Doctor => {
                    Advised::Adopt { endpoint: flag.then(|| "http://h:1".to_owned()) }
                }
                Advised::Adopt { .. } => Advised::Apply { file: one() },
                Advised::Apply { .. } => Advised::AddUser { user: word() },
                Advised::AddUser { .. } => Advised::CreateBackup,
                Advised::CreateBackup => Advised::ListBackups,
                Advised::ListBackups => Advised::VerifyBackup,
                Advised::VerifyBackup => Advised::Defragment { compact: flag },
                Advised::Defragment { .. } => Advised::FollowEvents,
                Advised::FollowEvents => Advised::Logs { node: word() },
                Advised::Logs { .. } => Advised::MoveMember { node: word() },
                Advised::MoveMember { .. } => Advised::ReplaceMember { node: word(), now: flag },
                Advised::ReplaceMember { .. } => Advised::Recover { lost: many() },
                Advised::Recover { .. } => Advised::RecoverControlGroup,
                Advised::RecoverControlGroup => Advised::Restart { node: word() },
                Advised::Restart { .. } => Advised::Restore { snapshot: one() },
                Advised::Restore { .. } => Advised::RestoreAgain { revision: 7 },
                Advised::RestoreAgain { .. } => Advised::Resume,
                Advised::Resume => Advised::Start { nodes: many() },
                Advised::Start { .. } => Advised::Status { agent: "h:1".to_owned() },
                Advised::Status { .. } => Advised::Undrain { host: one().unwrap_or_default() },
                Advised::Undrain { .. } | Advised::Received(_) => return None,
            })
        };
        for command in std::iter::successors(Some(Advised::Doctor), following) {
            let words = ["etcd-manager".to_owned()].into_iter().chain(command.arguments());
            if let Err(error) = Arguments::try_parse_from(words) {
                panic!("{command}: {error}");
            }
        }
    }
}

#[test]
fn every_option_under_a_heading_exists() {
    let program = command();
    for (path, headings) in headings::HEADINGS {
        let found = path.split(' ').fold(&program, |it, name| it.find_subcommand(name).unwrap());
        for (heading, names) in *headings {
            let under = found.get_arguments().filter(|it| it.get_help_heading() == Some(heading));
            assert_eq!(under.count(), names.split(' ').count(), "{path}: {heading}");
        }
    }
}

#[test]
fn a_command_that_users_expect_leads_to_the_right_one() {
    for (typed, wrong, right) in
        [("upgrade", "migrate", "'apply'"), ("backup restore", "create", "'etcd-manager restore'")]
    {
        let error = command().try_get_matches_from(format!("m {typed}").split(' ')).unwrap_err();
        let text = suggestions::correct(error).to_string();
        assert!(text.contains(right) && !text.contains(wrong), "{text}");
    }
}
