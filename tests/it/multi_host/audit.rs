//! The audit log, an undo from the workstation, and the secrets that readers must not see.

use std::fs;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use wire::agentpb::{
    CreateBackupRequest, ReplayKeysRequest, RestartRequest, agent_client::AgentClient,
};

use super::{SOON, agent};
use crate::harness::{
    ctl::Said,
    hosts::{Hosts, OPERATOR, Profile},
    oracle::Kind,
    wait,
};

/// A part of every value, variable and password in these tests.
const SECRET: &str = "HUSH";
const SETTINGS: &str = "[defaults.environment]\nAPI_PIN = \"HUSH one\"\n";

#[test]
fn operations_are_recorded_and_secrets_are_not() -> Result<()> {
    let mut hosts = Hosts::new(Profile { hosts: 2, ..Profile::with(SETTINGS) })?;
    undo_from_the_workstation(&hosts)?;
    nodes_log_access_control(&hosts)?;
    readers_see_no_values(&hosts)?;
    results_outlive_their_callers(&hosts)?;
    a_broken_log_only_warns(&hosts)?;

    run(&hosts, "pki revoke bob")?;
    await_record(&hosts, "pki", "done", "holder bob")?;
    let text = run(&hosts, "events --audit")?;
    println!("{text}");
    ensure!(!text.contains(SECRET) && !text.contains('\x1b'));
    assert_eq!(run(&hosts, "events --audit --since 2999-01-01T00:00:00Z")?, "");

    hosts.kill_agent(16);
    let partial = hosts.run(&["events", "--audit"])?;
    ensure!(partial.code == 1 && partial.err.contains(&hosts.host(16)), "{partial:?}");
    ensure!(partial.out.contains("restore-prefix"), "{partial:?}");
    hosts.kill_agent(15);
    run(&hosts, &format!("backup export offline.db --from {}", hosts.backup_dir(15).display()))?;
    let local = fs::read_to_string(hosts.home(OPERATOR)?.join("audit/operations.jsonl"))?;
    ensure!(local.contains("offline.db") && local.contains("reader bob"), "{local}");
    Ok(())
}

#[test]
fn soak_restores_of_stock_etcd_are_recorded() -> Result<()> {
    let hosts = Hosts::new(Profile::of(Kind::Real36))?;
    undo_from_the_workstation(&hosts)?;
    let manager = hosts.manager().display().to_string();
    let killed_restore = format!(
        "{manager} restore --revision 3 --confirm many --allow-weaker-auth & \
         while kill -0 $! && ! {manager} report 2>/dev/null; do sleep 0.1; done; kill -9 $!"
    );
    hosts.shell(OPERATOR, &killed_restore)?;
    await_record(&hosts, "recover", "done", "restore")?;
    await_record(&hosts, "restore", "started", "backup")?;
    run(&hosts, "destroy --confirm many")?;
    await_record(&hosts, "destroy", "done", "many").map(drop)
}

fn run(hosts: &Hosts, command: &str) -> Result<String> {
    hosts.succeed(&command.split(' ').collect::<Vec<_>>())
}

fn json_lines(text: &str) -> Vec<Value> {
    text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
}

/// Waits for records with one of these outcomes that contain `text`.
fn await_record(hosts: &Hosts, operation: &str, outcomes: &str, text: &str) -> Result<Vec<Value>> {
    wait::until_blocking(SOON, "the operation is recorded", || {
        let log = run(hosts, "events --audit --output json")?;
        let mut records = json_lines(&log);
        records.retain(|it| {
            let has_outcome = outcomes.split(' ').any(|outcome| it["outcome"] == outcome);
            it["operation"] == operation && has_outcome && it.to_string().contains(text)
        });
        ensure!(!records.is_empty(), "no {operation} {outcomes} {text} in\n{log}");
        Ok(records)
    })
}

fn undo_from_the_workstation(hosts: &Hosts) -> Result<()> {
    let granted = hosts.etcdctl(&["lease", "grant", "600"])?;
    let lease = granted.split(' ').nth(1).context("a lease")?;
    hosts.etcdctl(&["put", "/shop/a", SECRET])?;
    hosts.etcdctl(&["put", "/shop/b", SECRET, "--lease", lease])?;
    run(hosts, "backup create")?;
    hosts.etcdctl(&["del", "--prefix", "/shop/"])?;
    let command = wait::until_blocking(SOON, "the deletion is recorded", || {
        let diff = run(hosts, "backup diff --output json")?;
        json_lines(&diff)
            .iter()
            .find_map(|it| Some(it["command"].as_str()?.to_owned()))
            .context(diff)
    })?;
    run(hosts, &format!("{} --confirm many", command.trim_start_matches("etcd-manager ")))?;
    assert_eq!(hosts.etcdctl(&["get", "--prefix", "/shop/"])?.matches(SECRET).count(), 2);
    run(hosts, "backup export copy.db")?;
    ensure!(!run(hosts, "history /shop/b")?.contains(SECRET));
    let versions = run(hosts, "history /shop/b --values")?;
    ensure!(versions.matches(SECRET).count() == 2 && versions.contains(lease), "{versions}");
    for (operation, text) in [
        ("apply", "sha256"),
        ("backup-diff", ""),
        ("restore-prefix", "2 created"),
        ("keys", "transaction"),
        ("history", "--values"),
        ("replay-keys", "with values"),
        ("backup-export", "copy.db"),
        ("read-backup", ".db.zst"),
    ] {
        let records = await_record(hosts, operation, "done", text)?;
        ensure!(records[0]["requester"].to_string().contains("CN=admin"), "{records:?}");
    }
    Ok(())
}

fn nodes_log_access_control(hosts: &Hosts) -> Result<()> {
    hosts.etcdctl(&["user", "add", "carol:HUSH"])?;
    for denied in [["put", "k", SECRET], ["user", "add", "dave:HUSH"]] {
        let arguments = [&["--user", "carol:HUSH"], &denied[..]].concat();
        ensure!(hosts.etcdctl_as("app", &[15], &arguments)?.code != 0);
    }
    wait::until_blocking(SOON, "the node logs the requests", || {
        let log = run(hosts, "logs n1 --lines 1000")?;
        let lines = json_lines(&log);
        for (requester, field, value) in [
            ("", "permission", "READWRITE"),
            ("root", "user-name", "carol"),
            ("carol", "op", "Put"),
            ("carol", "op", "AuthUserAdd"),
        ] {
            let is_match = |it: &Value| it["requester"] == requester && it[field] == value;
            ensure!(lines.iter().any(is_match), "no {value} in {log}");
        }
        ensure!(!log.contains(SECRET), "{log}");
        Ok(())
    })
}

fn as_reader(hosts: &Hosts, command: &str) -> Result<Said> {
    let directory = hosts.person("bob").display().to_string();
    let command = format!(
        "{command} --cert {directory}/client.pem --key {directory}/client-key.pem --cacert {directory}/ca.pem"
    );
    hosts.run(&command.split(' ').collect::<Vec<_>>())
}

fn readers_see_no_values(hosts: &Hosts) -> Result<()> {
    run(hosts, "pki issue bob --for reader")?;
    let compare = |command: &str| {
        let (reader, operator) = (as_reader(hosts, command)?, run(hosts, command)?);
        ensure!(operator.contains(SECRET) != command.starts_with("plan"), "{command}: {operator}");
        let is_hidden = !format!("{reader:?}").contains(SECRET);
        ensure!(is_hidden && reader.out.contains("API_PIN"), "{command}: {reader:?}");
        Ok(())
    };
    hosts.set("[defaults.environment]\nAPI_PIN = \"HUSH two\"")?;
    ["plan", "plan --output json"].into_iter().try_for_each(compare)?;
    hosts.apply()?;
    let steps = await_record(hosts, "apply", "done", "restart n2")?[0]["steps"].to_string();
    ensure!(steps.contains("restart n1") && !steps.contains("cluster"), "{steps}");
    fs::remove_file(hosts.spec())?;
    ["events", "spec", "spec --revision 1", "env n1"].into_iter().try_for_each(compare)?;
    let status = as_reader(hosts, "status --output json")?;
    ensure!(status.code == 0 && !status.out.contains(SECRET), "{status:?}");

    as_reader(hosts, "spec --write")?;
    let plan = as_reader(hosts, "plan")?;
    ensure!(plan.code == 0 && !plan.out.contains("API_PIN"), "{plan:?}");
    let refused = hosts.run(&["apply"])?;
    ensure!(refused.code == 5 && refused.err.contains("API_PIN"), "{refused:?}");
    run(hosts, "spec --write")?;

    for command in ["pause", "pause", "events --audit", "history /shop/a", "logs n1"] {
        assert_eq!(as_reader(hosts, &format!("{command} --agent {}", agent(15)))?.code, 5);
    }
    assert_eq!(await_record(hosts, "pause", "denied", "CN=bob")?.len(), 1);
    let replay = hosts.call((hosts.person("bob"), "client"), 15, async |channel| {
        Ok(AgentClient::new(channel).replay_keys(ReplayKeysRequest::default()).await.err())
    })?;
    assert_eq!(replay.map(|status| status.code()), Some(tonic::Code::PermissionDenied));
    Ok(())
}

fn results_outlive_their_callers(hosts: &Hosts) -> Result<()> {
    let admin = || (hosts.person("admin"), "client");
    hosts.call(admin(), 16, async |channel| {
        Ok(AgentClient::new(channel)
            .create_backup(CreateBackupRequest::default())
            .await
            .map(drop)?)
    })?;
    await_record(hosts, "backup-create", "done", &format!("\"host\":\"{}\"", hosts.host(16)))?;
    hosts.call(admin(), 16, async |channel| {
        let request = RestartRequest { node: "n2".to_owned(), timeout_ms: 0 };
        let mut lines = AgentClient::new(channel).restart(request).await?.into_inner();
        while lines.message().await?.context("a goal")?.goal == 0 {}
        Ok(())
    })?;
    await_record(hosts, "restart", "held done", "n2").map(drop)
}

fn a_broken_log_only_warns(hosts: &Hosts) -> Result<()> {
    let follower = if hosts.leader()? == 15 { 16 } else { 15 };
    let file = hosts.state_dir(follower).join("audit/operations.jsonl");
    let saved = file.with_extension("saved");
    fs::hard_link(&file, &saved)?;
    fs::remove_file(&file)?;
    fs::create_dir_all(&file)?;
    let await_warning = |is_expected| {
        wait::until_blocking(SOON, "the warning changes", || {
            let warnings = hosts.status_of(15)?["notes"].to_string();
            ensure!(warnings.contains("audit log") == is_expected, "{warnings}");
            Ok(())
        })
    };
    let paused = run(hosts, &format!("pause --reason a\x1b[2J\nb --agent {}", agent(follower)))?;
    for text in [paused, run(hosts, "events")?] {
        ensure!(text.contains(r"a\u{1b}[2J\nb"), "{text}");
    }
    ensure!(!hosts.log_of(hosts.leader()?).contains("\x1b[2J"));
    await_warning(true)?;
    disk::Disk::exchange(&disk::RealDisk, &saved, &file)?;
    await_warning(false)?;
    ensure!(fs::read_to_string(&file)?.contains("[2J"));
    assert_eq!(await_record(hosts, "pause", "started done", "[2J")?.len(), 2);
    run(hosts, "resume").map(drop)
}
