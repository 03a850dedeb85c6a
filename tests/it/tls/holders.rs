//! The cluster's record of users' and applications' certificates: expiry warnings, revocation by
//! name, and a CA rotation from a saved copy of the CA.

use std::{
    fs,
    sync::{Arc, mpsc},
    thread::JoinHandle,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use base::SystemClock;
use disk::{Disk, RealDisk};
use pki::store::{Holder, IssueRequest, Store};
use serde_json::Value;
use tokio_stream::StreamExt;
use wire::etcdserverpb::{WatchCreateRequest, WatchRequest, watch_request::RequestUnion};

use crate::harness::{
    api::Api,
    ctl::Said,
    hosts::{Hosts, OPERATOR, Profile, copy_dir, joined},
    http,
    oracle::Kind,
    phrases::access,
    safety::ensure_safety,
    wait,
};

const SOON: Duration = Duration::from_secs(30);
const DAY: Duration = Duration::from_secs(24 * 3600);
const UNRECORDED: &str = "unrecorded certificates";

fn exits(hosts: &Hosts, command: &str, code: i32) -> Result<Said> {
    let output = hosts.run(&command.split(' ').collect::<Vec<_>>())?;
    ensure!(output.code == code, "{command}: {output:?}");
    Ok(output)
}

/// Copies a holder's files out of the PKI directory.
fn hand_over(hosts: &Hosts, holder: &str, copy: &str) -> Result<()> {
    copy_dir(&hosts.person(holder), &hosts.spec().with_file_name(copy))
}

fn credentials(dir: &str) -> String {
    format!("--cert {dir}/client.pem --key {dir}/client-key.pem --cacert {dir}/ca.pem")
}

fn check_revoked(hosts: &Hosts, copy: &str) -> Result<()> {
    let command = format!("status {}", credentials(copy));
    let output = hosts.run(&command.split(' ').collect::<Vec<_>>())?;
    ensure_safety!(output.code != 0, "an agent admits {copy}");
    ensure!(output.err.contains("is revoked") && output.err.len() < 100, "{output:?}");
    Ok(())
}

fn check_event(hosts: &Hosts, what: &str, requester: &str) -> Result<()> {
    let events = hosts.succeed(&["events"])?;
    let count = events.lines().filter(|it| it.contains(what) && it.contains(requester)).count();
    ensure!(count == 1, "{count} events for {what:?}: {events}");
    Ok(())
}

fn metric(hosts: &Hosts, name: &str) -> Result<i64> {
    let url = format!("http://{}:2377", hosts.host(16));
    let page = joined(hosts.network.on(OPERATOR, move || http::request("GET", &url, "/metrics")))?;
    let line = page.body.lines().find(|line| line.starts_with(&format!("etcd_manager_{name}")));
    Ok(line.and_then(|it| it.rsplit(' ').next()).with_context(|| page.body.clone())?.parse()?)
}

fn await_warnings(hosts: &Hosts, count: i64) -> Result<()> {
    wait::until_blocking(SOON, "the agents count the certificate warnings", || {
        let found = metric(hosts, "certificate_warnings")?;
        ensure!(found == count, "{found} warnings");
        anyhow::Ok(())
    })
}

/// Issues a certificate that has 20 days left, without contacting the cluster.
fn issue_expiring(hosts: &Hosts, name: &str) -> Result<()> {
    let mut store = Store::open(Arc::new(RealDisk), &hosts.pki(), &SystemClock)?;
    store.now -= DAY * 345;
    let (name, holder) = (name.to_owned(), Holder::AnonymousClient);
    store.issue(&IssueRequest {
        name,
        holder,
        hosts: Vec::new(),
        lifetime: DAY * 365,
        renew: false,
    })?;
    Ok(())
}

fn expiry_is_a_warning(hosts: &Hosts) -> Result<()> {
    let left = wait::until_blocking(SOON, "`apply` has registered the application", || {
        metric(hosts, "client_certificate_expiry_seconds{holder=\"app\"")
    })?;
    ensure!(left > 364 * 86_400, "{left} seconds");
    issue_expiring(hosts, "patroni")?;
    let status = exits(hosts, "status --wide", 0)?.out;
    let mut lines =
        status.lines().skip_while(|it| !(it.contains("patroni") && it.contains("19 days")));
    let advice = lines.nth(1).and_then(|it| it.split('`').nth(1)?.strip_prefix("etcd-manager "));
    let advice = advice.with_context(|| status.clone())?;
    await_warnings(hosts, 1)?;
    issue_expiring(hosts, "retired")?;
    let doctor: Value = serde_json::from_str(&hosts.run(&["doctor", "--output", "json"])?.out)?;
    let findings = doctor["findings"].as_array().context("findings")?.iter();
    let warned = findings.filter(|it| it["check"] == "certificates" && it["result"] == "warning");
    ensure!(warned.count() == 2, "{doctor:#}");
    await_warnings(hosts, 2)?;

    let output = exits(hosts, advice, 0)?;
    let renewed = pki::store::leaf(&hosts.person("patroni").join("client.pem"))?;
    ensure!(
        output.out.contains(&renewed.expires()) && renewed.common_name.is_empty(),
        "{output:?}"
    );
    await_warnings(hosts, 1)?;
    exits(hosts, "pki revoke retired", 0)?;
    await_warnings(hosts, 0)
}

/// Opens a watch as `app`. The thread returns whether the node ended it in time.
fn open_watch(hosts: &Hosts) -> Result<JoinHandle<Result<bool>>> {
    let (url, (created, is_created)) = (hosts.url(15), mpsc::sync_channel(1));
    let thread = hosts.as_user("app", async move || {
        let create = WatchCreateRequest { key: "k".into(), ..Default::default() };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let requests = tokio_stream::once(request).chain(tokio_stream::pending());
        let mut api = Api::lazy(&url)?;
        let mut responses = api.watch.watch(requests).await?.into_inner();
        ensure!(responses.message().await?.is_some_and(|it| it.created && !it.canceled));
        created.send(())?;
        Ok(tokio::time::timeout(SOON, responses.message()).await.is_ok_and(|it| it.is_err()))
    });
    is_created.recv_timeout(SOON).context("the watch was not created")?;
    Ok(thread)
}

fn a_missing_operator_certificate_is_reported(hosts: &Hosts) -> Result<()> {
    let warns = || {
        let output = exits(hosts, "user add eve --role root --dry-run", 0)?;
        anyhow::Ok(output.err.contains("--for operator"))
    };
    exits(hosts, "pki issue eve --for operator", 0)?;
    ensure!(!warns()?, "the certificate is on this machine");
    RealDisk.rename(&hosts.person("eve"), &hosts.spec().with_file_name("eve"))?;
    ensure!(warns()?, "the certificate is elsewhere");
    exits(hosts, "pki revoke eve", 0)?;
    ensure!(!warns()?, "the certificate is revoked");
    Ok(())
}

fn revocation_covers_a_name(hosts: &Hosts, server: Kind) -> Result<()> {
    exits(hosts, "pki issue ann --for operator", 0)?;
    hand_over(hosts, "ann", "ann-operator")?;
    exits(hosts, "pki issue ann --for reader --renew", 0)?;
    hand_over(hosts, "ann", "ann-reader")?;
    exits(hosts, &format!("status {}", credentials("ann-operator")), 0)?;
    // Every revocation restarts stock etcd.
    let early = (server == Kind::Ours).then(|| open_watch(hosts)).transpose()?;
    for _ in 0..2 {
        let output = exits(hosts, "pki revoke ann", 0)?;
        ensure!(!output.err.contains(UNRECORDED), "{output:?}");
    }
    check_revoked(hosts, "ann-operator")?;
    check_revoked(hosts, "ann-reader")?;
    check_event(hosts, "revoked the certificates of ann", "admin")?;
    exits(hosts, "pki revoke nobody", 5)?;
    a_missing_operator_certificate_is_reported(hosts)?;

    let watch = early.map_or_else(|| open_watch(hosts), Ok)?;
    ensure!(!watch.is_finished(), "another holder's revocation closed the watch");
    exits(hosts, "pki revoke app", 0)?;
    ensure!(joined(watch)?, "the watch is still open");
    Ok(())
}

fn revocations_outlive_the_agents_state(hosts: &mut Hosts) -> Result<()> {
    for number in hosts.numbers.clone() {
        hosts.kill_agent(number);
        hosts.lose_state(number)?;
    }
    // The other hosts must restore this one's list.
    let list = |number| format!("/etc/etcd-manager/pki/hosts/{}", hosts.host(number));
    let (kept, lost) = (hosts.file(15, list(15)), hosts.file(17, list(17)));
    fs::remove_file(lost.join(tls::issuer::CRL_FILE))?;
    hosts.start_agent(15)?;
    hosts.start_agent(16)?;
    check_revoked(hosts, "ann-operator")?;
    hosts.start_agent(17)?;
    hosts.follow_advice(15)?;
    wait::until_blocking(SOON, "the new log has the revocations", || {
        ensure!(tls::issuer::revoked_serials(&lost) == tls::issuer::revoked_serials(&kept));
        anyhow::Ok(())
    })?;
    check_revoked(hosts, "ann-operator")
}

/// The workstation is lost. The copy of the CA predates the certificate of `patroni`.
fn the_saved_ca_revokes_and_rotates(hosts: &Hosts) -> Result<()> {
    RealDisk.rename(&hosts.pki(), &hosts.spec().with_file_name("lost"))?;
    fs::create_dir_all(hosts.pki())?;
    RealDisk.rename(&hosts.spec().with_file_name("saved-ca"), &hosts.pki().join("ca"))?;
    fs::remove_file(hosts.contexts_of(OPERATOR))?;
    exits(hosts, "pki issue bob --for operator", 0)?;
    let add = format!("context add --agent {} {}", hosts.host(15), credentials("pki/people/bob"));
    exits(hosts, &add, 0)?;
    let output = exits(hosts, "pki revoke admin", 0)?;
    ensure!(output.err.contains(UNRECORDED), "{output:?}");
    check_revoked(hosts, "lost/people/admin")?;
    exits(hosts, "pki revoke root", 0)?;

    for command in ["pki rotate", "pki rotate --distributed"] {
        let output = exits(hosts, command, 6)?;
        let missing: Vec<_> = output.out.lines().filter(|it| it.starts_with("missing")).collect();
        ensure!(missing.len() == 1 && missing[0].contains("patroni"), "{output:?}");
    }
    let warns = || {
        hosts
            .run(&["status", "--output", "json"])
            .map(|it| it.out.contains("certificates-outdated"))
    };
    ensure!(warns()?, "the old CA is not reported");
    exits(hosts, "pki revoke patroni", 0)?;
    let output = exits(hosts, "pki rotate", 6)?;
    ensure!(output.err.contains(UNRECORDED), "{output:?}");
    exits(hosts, "pki rotate --distributed", 0)?;
    ensure!(!warns()?, "the old CA is still reported");
    check_event(hosts, &format!("{} {}", hosts.host(15), access::USES_ISSUER), "bob")
}

fn a_removed_issuer_is_shown_as_revoked(hosts: &Hosts) -> Result<()> {
    hosts.await_converged(15)?;
    exits(hosts, "member remove n3 --yes", 0)?;
    wait::until_blocking(SOON, "`pki show` knows of the removal", || {
        let shown = exits(hosts, "pki show", 0)?.out;
        let revoked: Vec<_> = shown.lines().filter(|it| it.contains("revoked")).collect();
        ensure!(revoked.len() == 1 && revoked[0].contains(&hosts.host(17)), "{shown}");
        anyhow::Ok(())
    })
}

fn knows_its_certificates(server: Kind) -> Result<()> {
    let mut hosts = Hosts::new(Profile::of(server))?;
    copy_dir(&hosts.pki().join("ca"), &hosts.spec().with_file_name("saved-ca"))?;
    expiry_is_a_warning(&hosts).context("expiry")?;
    revocation_covers_a_name(&hosts, server).context("revocation")?;
    revocations_outlive_the_agents_state(&mut hosts).context("lost state")?;
    the_saved_ca_revokes_and_rotates(&hosts).context("saved CA")?;
    a_removed_issuer_is_shown_as_revoked(&hosts)
}

#[test]
fn a_cluster_of_etcd_node_knows_its_certificates() -> Result<()> {
    knows_its_certificates(Kind::Ours)
}

#[test]
fn soak_a_cluster_of_stock_etcd_knows_its_certificates() -> Result<()> {
    knows_its_certificates(Kind::Real35)
}
