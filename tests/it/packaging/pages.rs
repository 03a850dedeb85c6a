//! The man pages and shell completions from `etcd-pages` match the programs' `--help`, and the
//! completions work.

#[path = "../../../src/bin/pages.rs"]
mod generator;

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context, Result, ensure};

use crate::harness::skip;

/// The output of `etcd-pages`, in a temporary directory.
struct Pages {
    dir: tempfile::TempDir,
}

#[expect(clippy::disallowed_methods, reason = "the tests run the program under test")]
fn output_of(program: &Path, arguments: &[&str]) -> Result<String> {
    let output = Command::new(program).args(arguments).stdin(Stdio::null()).output()?;
    ensure!(output.status.success(), "{} {arguments:?}: {output:?}", program.display());
    Ok(String::from_utf8(output.stdout)?)
}

impl Pages {
    fn write() -> Result<Self> {
        let dir = tempfile::tempdir()?;
        generator::write(dir.path())?;
        Ok(Self { dir })
    }

    fn path(&self, file: &str) -> PathBuf {
        self.dir.path().join(file)
    }

    fn read(&self, file: &str) -> Result<String> {
        std::fs::read_to_string(self.path(file)).with_context(|| file.to_owned())
    }
}

/// The `--options` in a help text or man page.
fn options(text: &str) -> BTreeSet<String> {
    let plain = text.replace("\\-", "-").replace("\\fR", " ").replace("\\fB", " ");
    let words = plain.split(|letter: char| !(letter.is_ascii_alphanumeric() || letter == '-'));
    words.filter(|word| word.starts_with("--") && word.len() > 2).map(str::to_owned).collect()
}

/// The names of the commands in a help text.
fn commands(help: &str) -> Vec<String> {
    ["Commands:", "Set up:", "Change:", "Operate:", "Observe:", "Protect:", "Other:"]
        .into_iter()
        .flat_map(|heading| {
            let rows = help.lines().skip_while(move |line| *line != heading).skip(1);
            rows.take_while(|line| !line.is_empty())
        })
        .filter(|line| !line.starts_with("    "))
        .filter_map(|line| line.split_whitespace().next())
        .filter(|name| *name != "help")
        .map(str::to_owned)
        .collect()
}

/// Compares the help of a command and its subcommands with their man pages. Returns the number of
/// pages.
fn compare(pages: &Pages, words: &[String]) -> Result<usize> {
    let manager = Path::new(env!("CARGO_BIN_EXE_etcd-manager"));
    let mut arguments: Vec<&str> = words.iter().map(String::as_str).collect();
    arguments.push("--help");
    let help = output_of(manager, &arguments)?;
    let name = [&["etcd-manager".to_owned()], words].concat().join("-");
    let page = pages.read(&format!("man1/{name}.1"))?;
    assert_eq!(options(&page), options(&help), "{name}");
    let mut pages_seen = 1;
    for below in commands(&help) {
        pages_seen += compare(pages, &[words, &[below]].concat())?;
    }
    Ok(pages_seen)
}

#[test]
fn the_managers_man_pages_name_the_options_of_its_help_and_no_others() -> Result<()> {
    let pages = Pages::write()?;
    let compared = compare(&pages, &[])?;
    let files = std::fs::read_dir(pages.path("man1"))?.flatten();
    let written = files.filter(|file| file.path().extension().is_some_and(|it| it == "1")).count();
    assert_eq!(compared, written, "one page for each command of the help");
    ensure!(written > 10, "{written} pages");
    Ok(())
}

#[test]
fn the_nodes_man_page_names_the_flags_of_its_help_and_no_others() -> Result<()> {
    let pages = Pages::write()?;
    let help = output_of(Path::new(env!("CARGO_BIN_EXE_etcd-node")), &["--help"])?;
    let rows = help.lines().filter(|line| line.starts_with("  --"));
    let flags: BTreeSet<String> = rows.flat_map(options).collect();
    ensure!(flags.len() > 100, "{flags:?}");
    let page = pages.read("man8/etcd-node.8")?;
    let terms = page.lines().filter(|line| line.starts_with("\\fB\\-\\-"));
    let described: BTreeSet<String> = terms.flat_map(options).collect();
    assert_eq!(described, flags);
    let help = output_of(Path::new(env!("CARGO_BIN_EXE_etcd-node")), &["inspect", "--help"])?;
    let page = pages.read("man8/etcd-node-inspect.8")?;
    ensure!(options(&help).is_subset(&options(&page)), "{help}\n{page}");
    Ok(())
}

#[test]
fn etcdctl_has_a_man_page_for_each_command_and_completions() -> Result<()> {
    let (pages, etcdctl) = (Pages::write()?, Path::new(env!("CARGO_BIN_EXE_etcdctl")));
    let global = options(&output_of(etcdctl, &["options"])?);
    ensure!(global.is_subset(&options(&pages.read("man1/etcdctl.1em")?)), "{global:?}");
    let names = commands(&output_of(etcdctl, &["--help"])?);
    ensure!(names.len() > 20, "{names:?}");
    for name in names {
        let own = options(&output_of(etcdctl, &[&name, "--help"])?);
        let page = pages.read(&format!("man1/etcdctl-{name}.1em"))?;
        ensure!(own.is_subset(&options(&page)), "{name}");
    }
    let script = pages.path("bash/etcdctl");
    assert_eq!(offered(&script, &["etcdctl", "snapshot", "sa"])?, ["save"]);
    assert_eq!(offered(&script, &["etcdctl", "get", "--endp"])?, ["--endpoints"]);
    Ok(())
}

/// bash's completions for the last word.
fn offered(script: &Path, words: &[&str]) -> Result<Vec<String>> {
    let last = words.len() - 1;
    let requested = format!(
        "source {}; COMP_WORDS=({}); COMP_CWORD={last}; _{} {} {} {}; printf '%s\\n' \"${{COMPREPLY[@]}}\"",
        script.display(),
        words.iter().map(|word| format!("'{word}'")).collect::<Vec<_>>().join(" "),
        words[0].replace('-', "__"),
        words[0],
        format_args!("'{}'", words[last]),
        format_args!("'{}'", words[last - 1]),
    );
    let printed = output_of(Path::new("/bin/bash"), &["--norc", "-c", &requested])?;
    Ok(printed.lines().map(str::to_owned).collect())
}

#[test]
fn bash_completes_commands_options_and_values() -> Result<()> {
    let pages = Pages::write()?;
    let manager = pages.path("bash/etcd-manager");
    assert_eq!(offered(&manager, &["etcd-manager", "ap"])?, ["apply"]);
    let options = offered(&manager, &["etcd-manager", "apply", "--dr"])?;
    assert_eq!(options, ["--dry-run"]);
    assert_eq!(offered(&manager, &["etcd-manager", "apply", "--output", ""])?, ["text", "json"]);
    let node = pages.path("bash/etcd-node");
    assert_eq!(offered(&node, &["etcd-node", "--data"])?, ["--data-dir"]);
    let states = offered(&node, &["etcd-node", "--initial-cluster-state", ""])?;
    assert_eq!(states, ["new", "existing"]);
    Ok(())
}

#[test]
fn every_completion_script_lists_every_command_and_is_valid() -> Result<()> {
    let pages = Pages::write()?;
    let help = output_of(Path::new(env!("CARGO_BIN_EXE_etcd-manager")), &["--help"])?;
    for (shell, file) in [
        ("bash", "bash/etcd-manager"),
        ("zsh", "zsh/_etcd-manager"),
        ("fish", "fish/etcd-manager.fish"),
    ] {
        let script = pages.read(file)?;
        for command in commands(&help) {
            ensure!(script.contains(&command), "{file} lacks {command}");
        }
        let program = skip::unless_installed(shell)?;
        for name in [file.to_owned(), file.replace("manager", "node")] {
            let path = pages.path(&name);
            output_of(&program, &["-n", path.to_str().context("a path")?])
                .with_context(|| format!("{shell} cannot read {name}"))?;
        }
    }
    Ok(())
}
