//! A production cluster of a release is upgraded under load, operated, and returned to that release.
//!
//! The test uses no newer feature, so the release must read everything that this build stores
//! (docs/guarantees/stability.md). A failure on the way back is a bug in this build.

use std::{fs, path::Path, time::Duration};

use anyhow::{Context, Result, ensure};
use base::{Clock, SystemClock};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tokio::sync::oneshot::{self, error::TryRecvError};
use wire::agentpb::{PauseRequest, agent_client::AgentClient};

use super::interfaces::fields_and_metrics;
use crate::{
    harness::{
        api::Api,
        history::Watches,
        hosts::{Build, Hosts, OPERATOR, Profile, joined},
        note,
        oracle::Kind,
        safety::{self, ensure_safety, ensure_safety_eq},
        soak, wait,
    },
    node::lease,
};

const SOON: Duration = Duration::from_secs(120);
const LONG_LEASE: i64 = 1;
const RENEWED_LEASE: i64 = 2;

/// A state of the keys under `/`, which the background clients do not change.
struct Point {
    revision: i64,
    digest: String,
}

fn run(hosts: &Hosts, command: &str) -> Result<String> {
    hosts.succeed(&Vec::from_iter(command.split(' ')))
}

/// A hash of one member's keys under `/`, with their values and leases.
fn digest(hosts: &Hosts, number: u8) -> Result<String> {
    let read: Value = wait::until_blocking(SOON, "the member serves", || {
        let output = hosts.etcdctl_as("app", &[number], &["get", "--prefix", "/", "-wjson"])?;
        serde_json::from_str(&output.out).context(output.err)
    })?;
    let pairs = read["kvs"].as_array().into_iter().flatten();
    let pairs: Value = pairs.map(|it| json!([it["key"], it["value"], it["lease"]])).collect();
    Ok(base::hex(&Sha256::digest(pairs.to_string())))
}

fn check_keys(hosts: &Hosts, point: &Point) -> Result<()> {
    for &number in &hosts.numbers {
        ensure_safety_eq!(
            digest(hosts, number)?,
            point.digest,
            "revision {} on {number}",
            point.revision
        );
    }
    Ok(())
}

/// Writes values of these sizes, and waits until the deltas have them.
fn record(hosts: &Hosts, name: &str, sizes: &'static [usize]) -> Result<Point> {
    let (url, name) = (hosts.url(15), name.to_owned());
    let revision = joined(hosts.as_user("app", async move || {
        let (api, mut revision) = (Api::with_timeout(&url, SOON)?, 0);
        for &size in sizes {
            let (key, value) =
                (format!("/{name}/{size}"), String::from_iter(name.chars().cycle().take(size)));
            revision = wait::until(SOON, "the value is written", async || {
                api.clone().put(&key, &value).await
            })
            .await?;
        }
        Ok(revision)
    }))?;
    wait::until_blocking(SOON, "the revision is restorable", || {
        let backup = &hosts.status_of(15)?["backup"];
        ensure!(backup["restorable"]["last_revision"].as_i64() >= Some(revision), "{backup:#}");
        Ok(())
    })?;
    Ok(Point { revision, digest: digest(hosts, 15)? })
}

fn released_cluster(released: Build, server: Kind, off_host: &str) -> Result<Hosts> {
    let profile = Profile { build: released, ..Profile::of(server) };
    let hosts = Hosts::initialized_with(profile, &["--backup-to", off_host])?;
    hosts.form()?;
    for holder in
        ["gateway --for client --no-common-name", "stranger --for client", "viewer --for reader"]
    {
        run(&hosts, &format!("pki issue {holder}"))?;
    }
    let url = hosts.url(15);
    joined(hosts.as_user("app", async move || {
        let api = Api::lazy(&url)?;
        lease::put(&api, "/leased", lease::grant(&api, LONG_LEASE, 7200).await?).await
    }))?;
    wait::until_blocking(SOON, "a backup has the users", || run(&hosts, "backup create"))?;
    Ok(hosts)
}

/// Starts writers, watchers and the holder of a short lease. The result stops and checks them.
fn start_clients(hosts: &Hosts) -> impl FnOnce() -> Result<()> + use<> {
    let (load, urls) = (hosts.load_with_pause(Duration::from_millis(250)), hosts.urls());
    let (running, mut stopped) = oneshot::channel::<()>();
    let others = hosts.as_user("app", async move || {
        let watches = Watches::start(&urls, soak::random().0)?;
        let api = Api::lazy(&urls[0])?;
        lease::grant(&api, RENEWED_LEASE, 60).await?;
        while stopped.try_recv() == Err(TryRecvError::Empty) {
            let ttl = wait::until(SOON, "a renewal", || lease::renew(&api, RENEWED_LEASE)).await?;
            ensure!(ttl > 0, "the renewed lease has expired");
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        watches.end().await?.map_err(|violation| safety::broken(&violation))
    });
    move || {
        drop(running);
        load.check()?;
        joined(others)
    }
}

/// The IDs of the cluster, its members and its agents. A member or an agent that cannot read its
/// state may recover under a new ID.
fn identities(hosts: &Hosts) -> Result<Value> {
    let status = hosts.await_converged(15)?;
    let of_hosts =
        [0, 1, 2].map(|at| [&status["members"][at]["id"], &status["hosts"][at]["agent"]]);
    Ok(json!([status["cluster_id"], of_hosts]))
}

/// Replaces one agent. Its node must keep running, and both command lines must work with it.
fn exchange(hosts: &mut Hosts, number: u8, build: Build, released: Build) -> Result<()> {
    note(&format!("host {number} moves to {build:?}"));
    let node = hosts.node_pid(number)?;
    hosts.exchange(number, build)?;
    hosts.leader()?;
    for command_line in [released, Build::This] {
        let status = wait::until_blocking(SOON, "the agent reports a healthy cluster", || {
            let output = hosts.run_of(
                command_line,
                &["status", "--output=json", "--agent", &hosts.host(number)],
            )?;
            let status: Value = serde_json::from_str(&output.out).context(output.err)?;
            ensure!(output.code == 0 && status["quorum"]["healthy"] == 3, "{status:#}");
            Ok(status)
        })?;
        let pid = status["agent"]["pid"].as_i64().context("the agent's pid")?;
        hosts.check_program(pid.try_into()?, build, "etcd-manager")?;
    }
    ensure!(hosts.node_pid(number)? == node, "the node of host {number} was restarted");
    Ok(())
}

/// Moves the workstation, each agent and then the nodes to a build. Returns a state that agents of
/// both builds recorded.
fn move_cluster(hosts: &mut Hosts, build: Build, released: Build, server: Kind) -> Result<Point> {
    let before = identities(hosts)?;
    hosts.install_on_workstation(build)?;
    let mut points = Vec::new();
    for number in hosts.numbers.clone() {
        exchange(hosts, number, build, released)?;
        points.push(record(hosts, &format!("{build:?}-{number}"), &[3000])?);
    }
    hosts.apply()?;
    ensure!(identities(hosts)? == before, "an ID has changed: {before} before");
    for &number in hosts.numbers.iter().filter(|_| server == Kind::Ours) {
        hosts.check_program(hosts.node_pid(number)?, build, "etcd-node")?;
        let damaged = hosts.data_dir(number).join("member/kv/state.redb.damaged-1");
        ensure!(!damaged.exists(), "{build:?} could not read the store of host {number}");
    }
    check_keys(hosts, &points[2])?;
    check_credentials(hosts)?;
    Ok(points.swap_remove(1))
}

/// Checks the certificates and the password from before the upgrade.
fn check_credentials(hosts: &Hosts) -> Result<()> {
    let files = |holder: &str| {
        let dir = format!("pki/people/{holder}");
        format!("--cacert {dir}/ca.pem --cert {dir}/client.pem --key {dir}/client-key.pem")
    };
    let curl = |holder: &str, request: &str| {
        let line = format!("-fsS -m 30 --noproxy * {} {request}", files(holder));
        joined(hosts.run_on(OPERATOR, "curl".into(), &Vec::from_iter(line.split(' '))))
    };
    run(hosts, &format!("status --context many {}", files("viewer")))?;
    for &number in &hosts.numbers {
        let password = json!({"name": "app", "password": "secret"});
        let login =
            curl("gateway", &format!("-d {password} {}/v3/auth/authenticate", hosts.url(number)))?;
        ensure!(login.out.contains("token"), "{login:?}");
        let peer = curl("app", &format!("https://{}:2380/members", hosts.host(number)))?;
        ensure_safety!(peer.code != 0, "the peer port of {number} admits an application");
        let read = hosts.etcdctl_as("stranger", &[number], &["get", "/leased"])?;
        ensure_safety!(read.code != 0, "{number} serves a client that has no user");
    }
    Ok(())
}

/// Fills the control log until every agent has saved a snapshot, as it would after some weeks.
fn force_control_snapshots(hosts: &Hosts) -> Result<()> {
    let has_snapshot = |number: &u8| {
        let files = fs::read_dir(hosts.state_dir(*number).join("control/snap"));
        files
            .into_iter()
            .flatten()
            .flatten()
            .any(|it| it.path().extension() == Some("snap".as_ref()))
    };
    ensure!(!hosts.numbers.iter().any(has_snapshot), "the release may have saved the snapshot");
    wait::until_blocking(10 * SOON, "every agent has a snapshot", || {
        hosts.call((hosts.person("admin"), "client"), 15, async |channel| {
            let mut agent = AgentClient::new(channel);
            for resume in [false, true].repeat(25) {
                let request = PauseRequest { resume, ..PauseRequest::default() };
                let mut progress = agent.pause(request).await?.into_inner();
                while progress.message().await?.is_some() {}
            }
            Ok(())
        })?;
        hosts.numbers.iter().all(has_snapshot).then_some(()).context("too few entries")
    })
}

/// Runs routine operations that the release also has.
fn operate(hosts: &Hosts, round: u32) -> Result<()> {
    note(&format!("routine operations, round {round}"));
    hosts.set(&format!("[defaults.flags]\nmax-txn-ops = {}", 300 + round))?;
    for command in [
        "apply",
        "pki upgrade",
        &format!("user add user{round} --prefix /user{round}/"),
        &format!("pki revoke user{round} --yes"),
        &format!("drain {}", hosts.host(17)),
        &format!("undrain {}", hosts.host(17)),
        "member replace n2 --yes",
        "defrag",
        "backup verify",
        "backup create",
    ] {
        run(hosts, command)?;
    }
    Ok(())
}

/// The release rehearses a rebuild, before its own agents can replace the backup and the kit.
fn released_drill(hosts: &Hosts, released: Build, off_host: &str) -> Result<()> {
    let revision = hosts.status_of(15)?["spec_revision"].take();
    let drill =
        ["backup", "verify", "--from", off_host, "--offline-key=offline.key", "--output=json"];
    wait::until_blocking(SOON, "the release reads the current rebuild kit", || {
        let output = hosts.run_of(released, &drill)?;
        let report: Value = serde_json::from_str(&output.out).context(output.err)?;
        ensure!(
            report["passed"] == true && report["kit"]["spec_revision"] == revision,
            "{report:#}"
        );
        Ok(())
    })?;
    let listed =
        hosts.run_of(released, &["backup", "list", "--from", off_host, "--output=json"])?;
    let backups: Vec<Value> = serde_json::from_str(&listed.out).context(listed.err)?;
    ensure!(backups.iter().all(|it| it["damage"].is_null()), "{backups:#?}");
    Ok(())
}

/// The ID and outcome of each record in the agents' audit logs.
fn audit_records(hosts: &Hosts) -> Result<Vec<Value>> {
    let describe = |line: &str| {
        let record: Value = serde_json::from_str(line)?;
        Ok(json!([record["id"], record["outcome"]]))
    };
    let lines = run(hosts, "events --audit --output=json")?;
    lines.lines().map(describe).collect()
}

fn restore(hosts: &Hosts, point: &Point) -> Result<()> {
    note(&format!("restoring revision {}", point.revision));
    run(hosts, &format!("restore --revision {} --confirm many", point.revision))?;
    hosts.await_converged(15)?;
    check_keys(hosts, point)
}

fn upgrade_and_return(server: Kind, off_host: &Path) -> Result<()> {
    let released = Build::Released;
    let move_to = |hosts: &mut Hosts, build| move_cluster(hosts, build, released, server);
    let off_host = &off_host.display().to_string();
    let mut hosts = released_cluster(released, server, off_host)?;
    let check_clients = start_clients(&hosts);
    let original = record(&hosts, "original", &[400, 3000, 70_000, 1_000_000])?;
    let moment = humantime::format_rfc3339_millis(SystemClock.wall());
    let interface = fields_and_metrics(&hosts, original.revision)?;

    let mixed = move_to(&mut hosts, Build::This)?;
    wait::until_blocking(SOON, "every field and metric of the release is reported", || {
        let gone = &interface - &fields_and_metrics(&hosts, original.revision)?;
        ensure!(gone.is_empty(), "{gone:#?}");
        Ok(())
    })?;
    move_to(&mut hosts, released)?;
    check_clients()?;

    // The second upgrade lasts longer, so that this build stores more kinds of data.
    move_to(&mut hosts, Build::This)?;
    let complete = record(&hosts, "complete", &[400])?;
    hosts.etcdctl(&["del", "--prefix", "/original/"])?;
    run(&hosts, &format!("restore --prefix /original/ --at {moment} --confirm many"))?;
    check_keys(&hosts, &complete)?;
    restore(&hosts, &mixed)?;
    restore(&hosts, &original)?;
    force_control_snapshots(&hosts)?;
    operate(&hosts, 1)?;
    let upgraded = record(&hosts, "upgraded", &[400, 3000, 600_000])?;
    released_drill(&hosts, released, off_host)?;
    let audited = audit_records(&hosts)?;

    move_to(&mut hosts, released)?;
    let read = audit_records(&hosts)?;
    let unread = audited.iter().find(|it| !read.contains(it));
    ensure!(
        !audited.is_empty() && unread.is_none(),
        "the release misses the audit record {unread:?}"
    );
    restore(&hosts, &upgraded)?;
    operate(&hosts, 2)?;
    hosts.all_alive()
}

#[test]
fn soak_a_cluster_of_etcd_node_is_upgraded_and_returns_to_the_latest_release() -> Result<()> {
    upgrade_and_return(Kind::Ours, tempfile::tempdir()?.path())
}

#[test]
fn soak_a_cluster_of_stock_etcd_is_upgraded_and_returns_to_the_latest_release() -> Result<()> {
    upgrade_and_return(Kind::Real36, tempfile::tempdir()?.path())
}
