//! Every kind of credential against every port. The expected results are the table in
//! docs/hosts/ports.md.

mod files;
mod probes;

use std::{fs, path::Path, time::Duration};

use anyhow::{Context, Result, bail, ensure};
use base::{Clock, SystemClock};
use disk::RealDisk;
use tls::{
    Role,
    authority::{Authority, Purpose, Request},
};

use self::probes::Caller;
use super::{SOON, callers::greet};
use crate::harness::{
    hosts::{Hosts, OPERATOR, Profile, copy_dir},
    oracle::Kind,
    safety::ensure_safety,
    wait,
};

const PAGE: &str = include_str!("../../../docs/hosts/ports.md");
const DAY: Duration = Duration::from_secs(24 * 3600);

/// The table's header and rows.
fn table() -> Vec<Vec<&'static str>> {
    let lines = PAGE.lines().skip_while(|line| !line.starts_with("| Credential |"));
    let rows = lines.take_while(|line| line.starts_with('|')).filter(|it| !it.starts_with("|-"));
    rows.map(|row| row.trim_matches('|').split('|').map(str::trim).collect()).collect()
}

/// A cell is `RESULT` or `RESULT (etcd 3.6.18, 3.7: RESULT)`.
fn expected(cell: &str, server: Kind) -> &str {
    let (usual, newest) =
        cell.trim_end_matches(')').split_once(" (etcd 3.6.18, 3.7: ").unwrap_or((cell, cell));
    if server == Kind::Real37 { newest } else { usual }
}

/// Issues a one-day certificate that would give full access if it were accepted.
fn issue_root_operator(authority: &Authority, age: Duration, dir: &Path) -> Result<()> {
    let request = Request {
        common_name: "root".to_owned(),
        hosts: Vec::new(),
        purpose: Purpose::Person(Role::Operator),
        lifetime: DAY,
    };
    fs::create_dir_all(dir)?;
    let issued = authority.issue(&request, SystemClock.wall() - age)?;
    Ok(issued.save(&RealDisk, &dir.join("client.pem"), &dir.join("client-key.pem"))?)
}

/// Creates the credentials of the table, and removes host 17.
fn create_credentials(hosts: &Hosts) -> Result<()> {
    let words = |line: &'static str| line.split(' ').collect::<Vec<_>>();
    for command in [
        "user add billing:secret",
        "role add billing",
        "role grant-permission billing readwrite /own --prefix",
        "user grant-role billing billing",
    ] {
        hosts.etcdctl(&words(command))?;
    }
    for command in [
        "pki issue billing --for client",
        "pki issue unknown --for client",
        "pki issue nameless --for client --no-common-name",
        "pki issue viewer --for reader",
        "pki issue ann --for operator",
        "pki issue bob --for operator",
        "member remove n3",
    ] {
        hosts.succeed(&words(command))?;
    }
    let kept = |name: &str| hosts.spec().with_file_name(name);
    let mut revoked = vec![hosts.certificates_of(17)];
    for name in ["app", "bob"] {
        copy_dir(&hosts.person(name), &kept(name))?;
        hosts.succeed(&["pki", "revoke", name])?;
        revoked.push(kept(name));
    }
    issue_root_operator(&Authority::load(&hosts.pki().join("ca"))?, 2 * DAY, &kept("expired"))?;
    let foreign = Authority::create("many", SystemClock.wall())?;
    issue_root_operator(&foreign, Duration::ZERO, &kept("foreign"))?;
    // The agent and the node load a changed list within seconds.
    wait::until_blocking(SOON, "the revocations are in force", || {
        for dir in &revoked {
            let caller =
                Caller { hosts, pair: Some(dir.join("client")), from: 17, token: None, group: 0 };
            for column in ["Client gRPC", "Peer", "Agent: read"] {
                ensure!(caller.probe(column)? == "no", "{column} admits {}", dir.display());
            }
        }
        Ok(())
    })
}

fn caller<'a>(hosts: &'a Hosts, credential: &str, group: u64) -> Result<Caller<'a>> {
    let person = |name| Some(hosts.person(name).join("client"));
    let kept = |name| Some(hosts.spec().with_file_name(name).join("client"));
    let host = |number, name| Some(hosts.certificates_of(number).join(name));
    let pair = match credential {
        "None" | "Password only" => None,
        "Operator of another CA" => kept("foreign"),
        "Application with a user" => person("billing"),
        "Application without a user" => person("unknown"),
        "No common name" | "No common name, with password" => person("nameless"),
        "Reader" => person("viewer"),
        "Operator without a user" => person("ann"),
        "Host's `server.pem`" => host(16, "server"),
        "Host's `peer.pem`" => host(16, "peer"),
        "Host's `agent.pem`" => host(16, "agent"),
        "Host's `client.pem` (the manager)" => host(16, "client"),
        "Removed host's `agent.pem`" => host(17, "agent"),
        "Removed host's `client.pem`" => host(17, "client"),
        "Revoked application" => kept("app"),
        "Revoked operator" => kept("bob"),
        "Expired operator" => kept("expired"),
        _ => bail!("the table has an unknown credential: {credential}"),
    };
    let nameless = Caller { hosts, pair: person("nameless"), from: OPERATOR, token: None, group };
    let has_password = credential.to_lowercase().contains("password");
    let token = has_password.then(|| nameless.log_in("billing", "secret")).transpose()?;
    let from = match credential.split_once("'s ") {
        Some(("Host", _)) => 16,
        Some(("Removed host", _)) => 17,
        _ => OPERATOR,
    };
    Ok(Caller { hosts, pair, from, token, group })
}

fn check_table(server: Kind) -> Result<Hosts> {
    let hosts = Hosts::new(Profile::of(server))?;
    create_credentials(&hosts)?;
    let group = hosts.call((hosts.certificates_of(16), "agent"), 15, greet)?.group;
    let table = table();
    let (header, rows) = table.split_first().context("the page has no table")?;
    ensure!(!rows.is_empty() && rows.iter().all(|row| row.len() == header.len()), "{table:?}");
    let (mut differences, mut errors) = (Vec::new(), Vec::new());
    for row in rows {
        let caller = caller(&hosts, row[0], group)?;
        for (column, cell) in header.iter().zip(row).skip(1) {
            match caller.probe(column) {
                Ok(found) if found == expected(cell, server) => {}
                Ok(found) => differences.push(format!("{}, {column}: {found}, not {cell}", row[0])),
                Err(error) => errors.push(format!("{}, {column}: {error:#}", row[0])),
            }
        }
    }
    ensure_safety!(differences.is_empty(), "{differences:#?} {errors:#?}");
    ensure!(errors.is_empty(), "{errors:#?}");
    Ok(hosts)
}

#[test]
fn every_credential_has_its_documented_access() -> Result<()> {
    files::check_limits(&check_table(Kind::Ours)?)
}

#[test]
fn soak_every_credential_has_its_documented_access_on_etcd_3_4() -> Result<()> {
    check_table(Kind::Real34).map(drop)
}

#[test]
fn soak_every_credential_has_its_documented_access_on_etcd_3_7() -> Result<()> {
    check_table(Kind::Real37).map(drop)
}
