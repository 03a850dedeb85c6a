//! Generates man pages and shell completions for the programs from their `--help` definitions.
//! `etcd-pages` and its tests share this file.

use std::{fmt::Write as _, io, path::Path};

use clap_complete::{Shell, generate};
use clap_mangen::Man;
use disk::RealDisk;

/// A program to document. `ending` is appended to each of its man pages.
struct Program {
    command: clap::Command,
    /// A digit, and optionally a suffix.
    section: &'static str,
    ending: String,
}

/// Writes the files of all programs under `dir`.
pub(crate) fn write(dir: &Path) -> io::Result<()> {
    programs().into_iter().try_for_each(|program| write_all(program, dir))
}

fn programs() -> [Program; 3] {
    [
        Program { command: cli::command(), section: "1", ending: exit_status() + MANAGER_ENDING },
        Program { command: node::config::command(), section: "8", ending: NODE_ENDING.to_owned() },
        // With the suffix, the files do not conflict with those of a distribution's etcdctl.
        Program { command: ctl::command(), section: "1em", ending: CTL_ENDING.to_owned() },
    ]
}

/// Writes a program's files into `man1/` or `man8/`, `bash/`, `zsh/` and `fish/` under `dir`.
fn write_all(mut program: Program, dir: &Path) -> io::Result<()> {
    program.command.build();
    let name = program.command.get_name().to_owned();
    for (shell, file) in [
        (Shell::Bash, format!("bash/{name}")),
        (Shell::Zsh, format!("zsh/_{name}")),
        (Shell::Fish, format!("fish/{name}.fish")),
    ] {
        let mut script = Vec::new();
        generate(shell, &mut program.command, &name, &mut script);
        // clap_complete 4.6.11 sometimes mistakes the dash in a program's name for a subcommand
        // separator.
        let script = String::from_utf8_lossy(&script)
            .replace(&name.replace('-', "__subcmd__"), &name.replace('-', "__"));
        store(&dir.join(file), script.as_bytes())?;
    }
    let directory =
        dir.join(format!("man{}", program.section.trim_end_matches(char::is_alphabetic)));
    write_pages(&program, program.command.clone().disable_help_subcommand(true), &directory)
}

/// Writes the pages of a command and its subcommands.
fn write_pages(program: &Program, command: clap::Command, directory: &Path) -> io::Result<()> {
    let below = command.get_subcommands();
    for below in below.filter(|below| !below.is_hide_set() && below.get_name() != "help") {
        write_pages(program, below.clone(), directory)?;
    }
    let name = program.command.get_name();
    let version = env!("CARGO_PKG_VERSION");
    let man = Man::new(command.mut_args(with_aliases))
        .section(program.section)
        .source(format!("etcd-manager {version}"))
        .manual(format!("{name} manual"));
    let mut page = Vec::new();
    man.render(&mut page)?;
    page.extend_from_slice(program.ending.as_bytes());
    store(&directory.join(man.get_filename()), &page)
}

/// Appends an argument's aliases to its help text, because clap_mangen omits them.
fn with_aliases(argument: clap::Arg) -> clap::Arg {
    let aliases = argument.get_visible_aliases().unwrap_or_default().join(", --");
    if aliases.is_empty() {
        return argument;
    }
    let text = argument.get_long_help().or_else(|| argument.get_help());
    let text = format!("{} [alias: --{aliases}]", text.cloned().unwrap_or_default());
    argument.help(text.clone()).long_help(text)
}

fn store(path: &Path, text: &[u8]) -> io::Result<()> {
    if let Some(directory) = path.parent() {
        std::fs::DirBuilder::new().recursive(true).create(directory)?;
    }
    disk::replace(&RealDisk, path, text)
}

fn exit_status() -> String {
    let mut text = ".SH \"EXIT STATUS\"\n".to_owned();
    for (code, meaning) in cli::exit_codes() {
        write!(text, ".TP\n{code}\n{meaning}\n").expect("writing to a String cannot fail");
    }
    text
}

const MANAGER_ENDING: &str = ".SH FILES
.TP
\\fI/etc/etcd\\-manager/cluster.toml\\fR
The spec: nodes, flags, limits.
.TP
\\fI/etc/etcd\\-manager/agent.toml\\fR
The configuration of this host's agent in a multi-host cluster.
.TP
\\fI/etc/default/etcd\\fR, \\fI/etc/sysconfig/etcd\\fR
Options of the agent that the init system starts.
.TP
\\fI/usr/share/doc/etcd\\-manager\\fR
Documentation and example specs.
.SH \"SEE ALSO\"
.BR etcd\\-manager (1),
.BR etcd\\-node (8)
";

const CTL_ENDING: &str = ".SH FILES
.TP
\\fI/usr/lib/etcd\\-manager/etcdctl\\fR
This program. Run it with \\fBetcd\\-manager ctl\\fR, or link it into the PATH.
.TP
\\fI/usr/share/doc/etcd\\-manager/docs/etcd-node/etcdctl.md\\fR
Exit statuses, the commands of API v2, and the differences from upstream.
.SH \"SEE ALSO\"
.BR etcdctl (1em),
.BR etcd\\-manager (1)
";

const NODE_ENDING: &str = ".SH \"EXIT STATUS\"
As in etcd: 0 after removal from the cluster, 1 if the node failed or cannot start, and 2 for an invalid command line.
A node that is stopped by a signal terminates with that signal.
On a data directory that a manager owns, also 8 (the directory is fenced, or belongs to an older cluster generation),
9 (its member record is unusable) and 10 (the data disk has lost acknowledged data).
.PP
.B inspect
exits with 0 if the directory is intact, 1 if it cannot be read, 2 for an invalid command line,
3 if a node is running on it, and 4 if it is damaged.
.B restore
and
.B image
exit with 0 on success, 1 on failure, and 2 for an invalid command line.
.B image
also exits with 3 if a node is running on the directory, and with 4 if the log does not end at the expected entry.
.SH \"SEE ALSO\"
.BR etcd\\-manager (1),
.BR etcd\\-node (8)
";
