//! `etcd-pages DIR`: generates man pages and shell completions for both programs from their
//! `--help` definitions. `scripts/package/build` runs it; it is not shipped.

use std::{
    fmt::Write as _,
    io::{self, Write as _},
    path::{Path, PathBuf},
    process::ExitCode,
};

use clap_complete::{Shell, generate};
use clap_mangen::Man;
use disk::RealDisk;

/// A program to document. `ending` is appended to each of its man pages.
struct Program {
    command: clap::Command,
    section: &'static str,
    ending: String,
}

fn main() -> ExitCode {
    let Some(dir) = std::env::args_os().nth(1) else {
        print_error("etcd-pages: into which directory?");
        return ExitCode::from(2);
    };
    match programs().into_iter().try_for_each(|program| write_all(program, &PathBuf::from(&dir))) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            print_error(&format!("etcd-pages: {error}"));
            ExitCode::FAILURE
        }
    }
}

fn programs() -> [Program; 2] {
    [
        Program { command: cli::command(), section: "1", ending: exit_status() + MANAGER_ENDING },
        Program { command: node::config::command(), section: "8", ending: NODE_ENDING.to_owned() },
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
    let directory = dir.join(format!("man{}", program.section));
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
        write!(text, ".TP\n{code}\n{meaning}\n").expect("a string takes all");
    }
    text
}

const MANAGER_ENDING: &str = ".SH FILES
.TP
\\fI/etc/etcd\\-manager/cluster.toml\\fR
The spec: nodes, flags, limits.
.TP
\\fI/etc/etcd\\-manager/agent.toml\\fR
Who this host's agent is, where nodes are on several hosts.
.TP
\\fI/etc/default/etcd\\fR, \\fI/etc/sysconfig/etcd\\fR
Options of the agent that the init system starts.
.TP
\\fI/usr/share/doc/etcd\\-manager\\fR
What stopping, restarting and removing the service do; examples of specs.
.SH \"SEE ALSO\"
.BR etcd\\-manager (1),
.BR etcd\\-node (8)
";

const NODE_ENDING: &str = ".SH \"EXIT STATUS\"
As etcd: 0 after its removal from the cluster, 1 when it failed or cannot start, 2 for a command line that cannot be
read, and the signal that ended it. On a data dir that a manager owns also 8 (the dir is fenced, or of an older
lineage), 9 (its record cannot be relied on) and 10 (the data disk does not hold what was acknowledged).
.PP
.B inspect
ends with 0 for a sound dir, 1 where it cannot be read, 2 for a wrong command line, 3 where a node runs on it,
and 4 where something is damaged.
.B restore
and
.B image
end with 0 if what they make is there, 1 if it is not, and 2 for a wrong command line;
.B image
also with 3 where a node runs on the dir, and 4 if the log ends elsewhere.
.SH \"SEE ALSO\"
.BR etcd\\-manager (1),
.BR etcd\\-node (8)
";

/// Prints an error. If standard error is closed, there is nowhere to report that.
fn print_error(text: &str) {
    drop(writeln!(io::stderr().lock(), "{text}"));
}
