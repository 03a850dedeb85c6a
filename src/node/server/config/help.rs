//! Generates the output of `--help` from the flag table, and that of `--version`.

use std::fmt::Write as _;

use base::{
    flags::{self, Flag, Gate, Section},
    versions::{NodeVersion, Program},
};

use super::disposition::{self, Disposition};

/// An agent of release 1.3 looks for these lines in the output of `--version`. Do not reword them.
const FEATURE_LINES: &str = "Accepted Flags: etcd 3.5 to 3.7
Selectable Versions: etcd 3.5 to 3.7
Converts Data Directories: etcd 3.3 to 3.7";

/// Returns the output of `--help`: every flag, with the reason if it is ignored or refused.
#[must_use]
pub fn help() -> String {
    let mut text = "Usage:\n\n  etcd-node [flags]\n    Start an etcd server.\n\n  etcd-node --version\n    Show the version.\n\n  etcd-node -h | --help\n    Show this text.\n\n  etcd-node inspect [--json] [--wal-dir DIR] [--hash-at REVISION | --skip-keys] DATA-DIR\n    Report the contents and integrity of a stopped member's data directory, without modifying it.\n\n  etcd-node restore [flags] SOURCE\n    Create a data directory from a backup or a stopped member. See etcd-node restore --help.\n\n  etcd-node image [flags]\n    Write a stopped member's complete state to a backup file. See etcd-node image --help.\n\n  etcd-node convert [flags]\n    Convert the data directory of a stopped stock etcd, as a start does. See etcd-node convert --help.\n\n  etcd-node export [flags]\n    Convert a stopped member's data directory for stock etcd. See etcd-node export --help.\n\n  etcd-node --config-file FILE\n    Read all settings from a YAML file. Other flags and ETCD_ variables are ignored.\n\nEach flag has an environment variable: --data-dir is ETCD_DATA_DIR.\nEM_CLIENT_MEMORY_MIB limits the memory held for all clients. The default is half of the machine's memory.\nGOMAXPROCS replaces the number of cores. Up to eight threads serve clients, one per core.\n".to_owned();
    let mut section: Option<Section> = None;
    for flag in flags::of_ours() {
        if section != Some(flag.section) {
            section = Some(flag.section);
            write!(text, "\n{}:\n", flag.section.title()).expect("writing to a String cannot fail");
        }
        let remark = remark_on(disposition::of(flag.name));
        let description = description(flag);
        writeln!(text, "  --{} '{}'\n    {description}{remark}", flag.name, flag.default)
            .expect("writing to a String cannot fail");
    }
    text.push_str("\nFeature gates:\n");
    for gate in flags::GATES {
        let (name, default) = (gate.name, gate.is_on_by_default());
        let (description, remark) = (gate_description(gate), remark_on(disposition::of_gate(gate)));
        writeln!(text, "  {name}=true|false '{default}'\n    {description}{remark}")
            .expect("writing to a String cannot fail");
    }
    text
}

fn remark_on(disposition: Disposition) -> String {
    match disposition {
        Disposition::Served => String::new(),
        Disposition::NoEffect(reason) => format!("\n    (no effect: {reason})"),
        Disposition::Refused(reason) => format!("\n    (refused: {reason})"),
    }
}

/// The names that etcd 3.6 and 3.7 also have for a flag.
pub(super) fn other_names(flag: &Flag) -> impl Iterator<Item = &'static str> {
    let aliases = flags::ALIASES.iter().filter(|alias| Program::OURS.accepts(alias.releases));
    aliases.filter(move |alias| alias.canonical == flag.name).map(|alias| alias.name)
}

fn description(flag: &Flag) -> String {
    let names = other_names(flag).map(|name| format!("also --{name}"));
    let gate = flag.gate().map(|gate| format!("also feature gate {}", gate.name));
    let parts: Vec<String> = [flag.help.to_owned()].into_iter().chain(names).chain(gate).collect();
    parts.join("; ")
}

fn gate_description(gate: &Gate) -> String {
    let stage = if gate.is_beta { "beta" } else { "alpha" };
    match gate.flag {
        Some(flag) => format!("{stage}; the same as --{flag}"),
        None if gate.name == gate.group() => format!("sets each {stage} gate that is not given"),
        None => stage.to_owned(),
    }
}

/// Generates docs/etcd-node/flags.md.
#[cfg(test)]
fn flags_page() -> String {
    let row = |name: String, disposition| match disposition {
        Disposition::Served => String::new(),
        Disposition::NoEffect(reason) => format!("| `{name}` | no effect: {reason} |\n"),
        Disposition::Refused(reason) => format!("| `{name}` | refused: {reason} |\n"),
    };
    let mut text = "# Flags of etcd-node\n\n`etcd-node` accepts every flag and feature gate of etcd 3.5.21, 3.6 and 3.7, and `etcd-node --help` describes them. The defaults are those of 3.5; see [Versions of etcd-node](node-versions.md) for `--etcd-version`. A setting with several names accepts any of them, but not two different values.\n\nEach flag has an environment variable: `--data-dir` is `ETCD_DATA_DIR`. A file given with `--config-file` uses the flag names as keys.\n\nAll flags work as in etcd, except those on this page. A flag with *no effect* is ignored, and the log gives the reason. A *refused* flag stops the start if it differs from its default.\n\n| Flag | Support |\n|---|---|\n".to_owned();
    text.extend(
        flags::of_ours().iter().map(|it| row(format!("--{}", it.name), disposition::of(it.name))),
    );
    text.push_str("\n## Feature gates\n\nSet gates with `--feature-gates`, for example `--feature-gates=InitialCorruptCheck=true,LeaseCheckpoint=true`.\n\n| Gate | Support |\n|---|---|\n");
    text.extend(flags::GATES.iter().map(|it| row(it.name.to_owned(), disposition::of_gate(it))));
    text
}

/// Returns the output of `--version`: etcd's first line, then this program's own version.
#[must_use]
pub fn version(selected: NodeVersion) -> String {
    format!(
        "etcd Version: {}\netcd-node Version: {}\nImplementation: Rust, of the etcd-manager project; the first line follows --etcd-version, without which a member runs as the version of its cluster\n{FEATURE_LINES}\nOS/Arch: {}/{}\n",
        selected.full(),
        env!("CARGO_PKG_VERSION"),
        std::env::consts::OS,
        std::env::consts::ARCH,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_help_names_every_flag_once() {
        let text = help();
        for flag in flags::of_ours() {
            let line = format!("\n  --{} '", flag.name);
            assert_eq!(text.matches(&line).count(), 1, "{}", flag.name);
        }
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the page is written when asked for")]
    fn flags_page_matches_the_flag_table() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/etcd-node/flags.md");
        if std::env::var("UPDATE_EXPECT").is_ok() {
            std::fs::write(path, flags_page()).unwrap();
        }
        let page = std::fs::read_to_string(path).unwrap_or_default();
        assert!(page == flags_page(), "docs/etcd-node/flags.md is out of date: UPDATE_EXPECT=1");
    }

    #[test]
    fn help_and_page_name_the_same_flags_with_the_same_verdicts() {
        let (help, page) = (help(), flags_page());
        for flag in flags::of_ours() {
            let row = page.lines().find(|line| line.starts_with(&format!("| `--{}` |", flag.name)));
            match disposition::of(flag.name) {
                Disposition::Served => assert_eq!(row, None),
                Disposition::NoEffect(why) | Disposition::Refused(why) => {
                    assert!(row.unwrap().contains(why) && help.contains(why), "{}", flag.name);
                }
            }
        }
    }

    #[test]
    fn the_version_output_starts_with_the_etcd_version_line() {
        assert!(version(NodeVersion::V3_5).starts_with("etcd Version: 3.5.37\n"));
    }
}
