//! Everyday commands: confirmations on a terminal, `edit`, rolling restarts and the requester of an
//! event.

mod hosts;
mod tmux;
mod top;

use std::{
    fs::{self, File},
    io::Write,
    process::Command,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use disk::RealDisk;
use serde_json::Value;

use crate::harness::{
    ctl::Said,
    manager::{Managed, kill_all, pids},
    oracle, phrases, wait,
};

/// Runs a command whose standard input is a terminal with `typed` waiting on it. Returns its exit
/// status and its output.
#[expect(clippy::disallowed_methods, reason = "the test runs the program under test")]
fn on_terminal(managed: &Managed, arguments: &[&str], typed: &str) -> Result<(i32, String)> {
    let (terminal, log) = (nix::pty::openpty(None, None)?, managed.root().join("terminal.log"));
    let (mut keyboard, output) = (File::from(terminal.master), File::create(&log)?);
    keyboard.write_all(typed.as_bytes())?;
    let mut child = Command::new(oracle::manager())
        .args(arguments)
        .env("ETCD_MANAGER_CONTEXTS", managed.root().join("contexts.toml"))
        .envs(managed.environment.iter().cloned())
        .current_dir(managed.root())
        .stdin(terminal.slave)
        .stdout(output.try_clone()?)
        .stderr(output)
        .spawn()?;
    let status = wait::until_blocking(Duration::from_secs(120), "the command exits", || {
        child.try_wait()?.context("it is still running")
    });
    if status.is_err() {
        child.kill()?;
    }
    let output = fs::read_to_string(log)?;
    Ok((status.context(output.clone())?.code().context("an exit status")?, output))
}

/// Checks that a command asks, and that it is refused after the answer `no`.
fn declined(managed: &Managed, arguments: &[&str]) -> Result<String> {
    let (code, output) = on_terminal(managed, arguments, "no\n")?;
    ensure!(
        code == 5 && output.contains(phrases::change::PROMPT),
        "{arguments:?}: {code}: {output}"
    );
    Ok(output)
}

/// Checks that a command succeeds on a terminal after this number of questions.
fn accepted(managed: &Managed, arguments: &[&str], requests: usize) -> Result<()> {
    let (code, output) = on_terminal(managed, arguments, "yes\nyes\nyes\n")?;
    let requested = output.matches(phrases::change::PROMPT).count();
    ensure!(code == 0 && requested == requests, "{arguments:?}: {code}: {output}");
    Ok(())
}

fn json(managed: &Managed, arguments: &[&str]) -> Result<Value> {
    let printed = managed.run(&[arguments, &["--output", "json"]].concat())?;
    serde_json::from_str(&printed.out).with_context(|| format!("{printed:?}"))
}

fn events(printed: &Said) -> Result<Vec<Value>> {
    ensure!(printed.code == 0, "{printed:?}");
    printed.out.lines().map(|line| Ok(serde_json::from_str(line)?)).collect()
}

fn use_editor(managed: &mut Managed, editor: &str) {
    let drafts = managed.root().display().to_string();
    let variables = [("VISUAL", editor), ("TMPDIR", &drafts)];
    managed.environment = variables.map(|(name, value)| (name.into(), value.into())).into();
}

fn drafts(managed: &Managed) -> Result<Vec<String>> {
    let names = fs::read_dir(managed.root())?.flatten().map(|item| item.file_name());
    let names = names.filter_map(|name| name.into_string().ok());
    Ok(names.filter(|name| name.starts_with("etcd-manager-")).collect())
}

#[test]
fn dangerous_changes_ask_on_a_terminal_and_are_refused_in_a_script() -> Result<()> {
    let managed = Managed::new(3, "")?;
    accepted(&managed, &["apply"], 0)?;
    let before = pids(&managed.status()?)?;
    managed.write_spec("[log]\nkeep = 6\n")?;
    accepted(&managed, &["apply"], 0)?;
    let current = fs::read_to_string(managed.spec())?;

    declined(&managed, &["stop"])?;
    declined(&managed, &["stop", "n1", "n2"])?;
    declined(&managed, &["member", "remove", "n3"])?;
    assert_eq!(fs::read_to_string(managed.spec())?, current);
    managed.write_spec_of(&[0, 1], "[log]\nkeep = 6\n")?;
    ensure!(
        declined(&managed, &["apply"])?.contains(&phrases::change::remove_member("n3")),
        "the plan is shown"
    );
    let script = |arguments: &[&str]| managed.run_program(&oracle::manager(), arguments, &[]);
    let refused = |arguments: &[&str], command: &str| {
        let output = script(arguments)?;
        let advice = format!("  etcd-manager {command}\n");
        ensure!(output.code == 5 && output.err.ends_with(&advice), "{arguments:?}: {output:?}");
        Ok(())
    };
    refused(&["apply", "--now"], "apply --now --yes")?;
    let output = script(&["user", "add", "u", "--password"])?;
    ensure!(output.code == 5 && output.err.contains("`etcd-manager plan "), "{output:?}");

    // Another file is outdated with the first revision, but the one that was applied last is not.
    managed.write_spec("")?;
    disk::replace(&RealDisk, &managed.root().join("old.toml"), &fs::read(managed.spec())?)?;
    ensure!(declined(&managed, &["apply", "old.toml"])?.contains(phrases::agent::EARLIER_REVISION));
    refused(&["plan", "old.toml"], "plan old.toml --revert")?;
    refused(&["apply", "old.toml", "--yes"], "apply old.toml --yes --revert")?;
    let status = managed.status()?;
    assert_eq!((pids(&status)?, &status["spec_revision"]), (before, &Value::from(2)));
    for command in ["plan", "apply"] {
        let output = script(&[command])?;
        ensure!(output.code == 0, "{command}: {output:?}");
    }
    accepted(&managed, &["member", "remove", "n3"], 1)?;
    ensure!(!managed.ended(&["stop", "n9"], 2)?.contains("n3"), "a removed node is not listed");
    accepted(&managed, &["stop", "--yes"], 0)?;
    ensure!(managed.ended(&["restart", "n1"], 5)?.contains("etcd-manager start"));
    managed.ended(&["restart", "--all"], 5)?;
    managed.ended(&["destroy", "--yes", "--confirm", "other"], 5)?;
    accepted(&managed, &["destroy", "--yes"], 0)
}

#[test]
fn an_edit_is_reviewed_is_never_lost_and_overwrites_nothing() -> Result<()> {
    let mut managed = Managed::new(1, "[log]\nkeep = 5\n")?;
    managed.ended(&["apply"], 0)?;
    let first = fs::read_to_string(managed.spec())?;
    use_editor(&mut managed, "true");
    managed.ended(&["edit"], 0)?;
    ensure!(drafts(&managed)?.is_empty());

    use_editor(&mut managed, "sed -i s/keep/kept/");
    managed.ended(&["edit", "--yes"], 3)?;
    let draft = drafts(&managed)?.pop().context("the invalid edit is kept")?;
    use_editor(&mut managed, "sed -i 's/kept = 5/keep = 6/'");
    managed.ended(&["edit", "--resume", &draft], 5)?;
    ensure!(declined(&managed, &["edit", "--resume", &draft])?.contains("+keep = 6"));
    assert_eq!(managed.status()?["spec_revision"], 1);
    accepted(&managed, &["edit", "--resume", &draft], 1)?;
    let second = first.replace("keep = 5", "keep = 6");
    assert_eq!(managed.run(&["spec"])?.out, second);
    assert_eq!(fs::read_to_string(managed.spec())?, second);
    assert_eq!(managed.run(&["spec", "--revision", "1"])?.out, first);
    managed.ended(&["spec", "--revision", "3"], 2)?;
    ensure!(drafts(&managed)?.is_empty());

    // Another operator applies a change while the editor is open.
    managed.write_spec("[log]\nkeep = 7\n")?;
    let manager = oracle::manager().display().to_string();
    use_editor(&mut managed, &format!("'{manager}' apply && sed -i 's/keep = 6/keep = 8/'"));
    managed.ended(&["edit", "--yes"], 5)?;
    ensure!(managed.run(&["spec"])?.out.contains("keep = 7"));
    let draft = drafts(&managed)?.pop().context("the refused edit is kept")?;
    managed.ended(&["edit", "--yes", "--resume", &draft], 5)?;

    // A file with changes of its own is left alone.
    managed.write_spec("# mine\n[log]\nkeep = 7\n")?;
    let own = fs::read_to_string(managed.spec())?;
    use_editor(&mut managed, "sed -i 's/keep = 7/max-bytes = \"1MiB\"/'");
    ensure!(managed.ended(&["edit", "--yes"], 0)?.contains(phrases::change::FILE_NOT_UPDATED));
    assert_eq!(fs::read_to_string(managed.spec())?, own);
    Ok(())
}

#[test]
fn all_nodes_restart_with_the_leader_last_and_events_name_the_requester() -> Result<()> {
    let managed = Managed::new(3, "")?;
    assert_eq!(json(&managed, &["version"])?["nodes"], serde_json::json!([]));
    managed.ended(&["apply"], 0)?;
    for (at, node) in [(1, "n2"), (0, "n1")] {
        managed.ended(&["leader", "move", node], 0)?;
        let member = &json(&managed, &["member", "list"])?[at];
        assert_eq!(
            [&member["name"], &member["role"], &member["host"]],
            [node, "leader", "127.0.0.1"]
        );
    }
    managed.ended(&["leader", "move", "n9"], 2)?;
    let versions = json(&managed, &["version"])?;
    assert_eq!(versions["agents"][0]["version"], versions["version"]);
    ensure!(versions["nodes"][2]["version"].is_string(), "{versions}");

    let before = pids(&managed.status()?)?;
    let printed = managed.run_in(&["restart", "--all"], &[("SUDO_USER".into(), "alice".into())])?;
    ensure!(printed.code == 0, "{printed:?}");
    ensure!(pids(&managed.status()?)?.iter().all(|pid| !before.contains(pid)));
    let events = events(&managed.run(&["events", "--output", "json"])?)?;
    let requests: Vec<_> = events.iter().filter(|event| event["kind"] == "request").collect();
    let user = nix::unistd::User::from_uid(nix::unistd::geteuid())?.context("a user")?.name;
    let restarts = &requests[requests.len() - 3..];
    for (event, what) in restarts.iter().zip(["n2", "n3", "n1"].map(phrases::change::restart)) {
        assert_eq!(event["what"], what);
        assert_eq!(event["requester"], phrases::access::sudo_user(&user, "alice"));
    }

    managed.ended(&["stop", "n3"], 0)?;
    managed.ended(&["leader", "move", "n3"], 5)?;
    let log = fs::read_to_string(managed.root().join("data/agent/agent.log"))?;
    ensure!(log.contains(" INFO ") && !log.contains("raft_id="), "{log}");
    Ok(())
}

#[test]
fn each_etcd_leader_is_recorded_once() -> Result<()> {
    let managed = Managed::new(3, "")?;
    let lead = |node: &str| {
        managed.ended(&["leader", "move", node], 0)?;
        wait::until_blocking(Duration::from_secs(20), "the leader is recorded", || {
            let all = events(&managed.run(&["events", "--output", "json"])?)?;
            let texts = all.iter().filter_map(|event| event["what"].as_str());
            let texts = texts.filter(|text| text.contains(phrases::health::ETCD_LEADER));
            let texts: Vec<String> = texts.map(str::to_owned).collect();
            ensure!(texts.last().is_some_and(|text| text.starts_with(node)), "{texts:?}");
            Ok(texts)
        })
    };
    managed.ended(&["apply"], 0)?;
    let before = lead("n2")?.len();
    // A new agent finds the same leader, which a follower's restart does not change.
    let agent = managed.status()?["agent"]["pid"].as_i64().context("the agent's pid")?;
    kill_all(&[(i32::try_from(agent)?, String::new())]);
    wait::until_blocking(Duration::from_secs(30), "an agent runs", || {
        managed.ended(&["apply"], 0)
    })?;
    managed.ended(&["restart", "n1"], 0)?;
    lead("n3")?;
    let texts = lead("n2")?;
    assert_eq!(texts.len(), before + 2, "{texts:?}");
    Ok(())
}
