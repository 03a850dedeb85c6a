//! Restore and recovery of stock etcd with authentication enabled, by password or by certificate.

use std::{
    fs::{self, OpenOptions},
    io::Write,
    os::unix::fs::OpenOptionsExt,
    path::Path,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tonic::{Code, Request};
use wire::etcdserverpb::{AuthenticateRequest, RangeRequest};

use crate::harness::{
    api::Api,
    ctl::{self, Said},
    hosts::{Hosts, OPERATOR, joined},
    manager::Managed,
    oracle::{self, Kind, Version},
    safety::ensure_safety,
    wait,
};

const AUTH: &str = "[auth]\nuser = \"root\"\npassword-file = \"password\"\n";
const RECOVERY: &str = "[supervise]\nbackoff-min = \"100ms\"\n[recovery]\nafter = \"1s\"\n";
const SOON: Duration = Duration::from_secs(60);

/// How the manager and the clients identify themselves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Login {
    Password,
    /// Managed TLS, with the user's name as the common name.
    Certificate,
}

/// Three hosts. `root` and `alice` are etcd users, and `stranger` is not.
struct Secured {
    hosts: Hosts,
    login: Login,
}

fn write_password(directory: &Path) -> Result<()> {
    let path = directory.join("password");
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    Ok(file.write_all(b"secret\n")?)
}

impl Secured {
    fn formed(kind: Kind, login: Login) -> Result<Self> {
        let (binary, spec) =
            (oracle::server(kind)?, format!("{RECOVERY}[backup]\nto = \"data/backups\"\n"));
        let hosts = match login {
            Login::Password => Hosts::of_binary(binary, (3, 0), &(spec + AUTH))?,
            Login::Certificate => Hosts::with_tls_of(binary, 3, &spec)?,
        };
        if login == Login::Password {
            write_password(hosts.spec().parent().context("the spec's directory")?)?;
        } else {
            hosts.certify(&["issue", "alice", "--for", "client"])?;
            hosts.certify(&["issue", "stranger", "--for", "client"])?;
        }
        hosts.apply()?;
        let mut secured = Self { hosts, login };
        for command in [
            "put app/key good",
            "put private 1",
            "user add root:secret",
            "user add alice:secret",
            "role add reader",
            "auth enable",
        ] {
            secured.ok(15, "root", command)?;
        }
        // The leader agent logs in, so that it has a token of the old cluster.
        secured.hosts.apply()?;
        Ok(secured)
    }

    /// Runs etcdctl against one member.
    fn etcdctl(&mut self, number: u8, user: &str, command: &str) -> Result<Said> {
        let hosts = &mut self.hosts;
        let (scheme, certificate) = match (self.login, user) {
            (Login::Password, _) => ("http", None),
            (Login::Certificate, "root") => ("https", Some(hosts.certificates_of(15))),
            (Login::Certificate, _) => ("https", Some(hosts.person(user))),
        };
        let mut line = format!("--endpoints={scheme}://{}:2379 {command}", hosts.host(number));
        if self.login == Login::Password && user != "stranger" {
            line = format!("--user={user}:secret {line}");
        }
        let program = oracle::tool(Version::V35, "etcdctl")?;
        let operator = std::mem::replace(&mut hosts.shows, certificate);
        let running = hosts.run_on(OPERATOR, program, &line.split(' ').collect::<Vec<_>>());
        hosts.shows = operator;
        joined(running)
    }

    fn ok(&mut self, number: u8, user: &str, command: &str) -> Result<String> {
        let said = self.etcdctl(number, user, command)?;
        ensure!(said.code == 0, "{user} on {number}: {command}: {said:?}");
        Ok(said.out)
    }

    fn manage(&self, command: &str) -> Result<String> {
        let said = self.hosts.run(&command.split(' ').collect::<Vec<_>>())?;
        ensure!(said.code == 0, "{command}: {said:?}");
        Ok(said.out)
    }

    /// The users, the roles and their permissions, as one member lists them.
    fn accounts(&mut self, number: u8) -> Result<Vec<String>> {
        let commands = ["user list", "role list", "user get alice", "role get reader"];
        commands.iter().map(|command| self.ok(number, "root", command)).collect()
    }

    /// Checks that a new cluster has these accounts, and that every member enforces them. Returns the
    /// cluster's ID.
    fn check(&mut self, accounts: &[String], old_id: &Value) -> Result<Value> {
        let status = self.hosts.await_converged(15)?;
        assert_ne!(&status["cluster_id"], old_id);
        assert_eq!(status["quorum"]["healthy"], 3, "{status:#}");
        for number in [15, 16, 17] {
            let found = self.accounts(number)?;
            ensure_safety!(found == accounts, "host {number} has {found:?}, not {accounts:?}");
            let pair = self.ok(number, "alice", "get app/key")?;
            ensure_safety!(pair == "app/key\ngood\n", "host {number} has {pair:?}");
            for (user, command) in
                [("alice", "get private"), ("alice", "put app/key x"), ("stranger", "get app/key")]
            {
                let said = self.etcdctl(number, user, command)?;
                let reasons = ["permission denied", "user name is empty"];
                let is_denied = reasons.iter().any(|reason| said.err.contains(reason));
                ensure_safety!(said.code != 0, "{user} on {number} may {command}: {said:?}");
                ensure!(is_denied, "{user} on {number}: {command}: {said:?}");
            }
        }
        Ok(status["cluster_id"].clone())
    }

    #[expect(clippy::disallowed_methods, reason = "simulates lost disks")]
    fn lose_quorum_and_recover(&mut self) -> Result<()> {
        for number in [16, 17] {
            self.hosts.power_off(number)?;
            fs::remove_dir_all(self.hosts.data_dir(number))?;
            self.hosts.start_agent(number)?;
        }
        wait::until_blocking(SOON, "a recovery is planned", || {
            let plan: Value =
                serde_json::from_str(&self.manage("recover --dry-run --output json")?)?;
            ensure!(plan["verdict"] == "choose", "{plan:#}");
            Ok(())
        })?;
        self.manage("recover --yes --accept-loss any").map(drop)
    }
}

/// Recovers the cluster, and then restores a backup of the result.
fn keeps_accounts(kind: Kind, login: Login) -> Result<()> {
    let mut cluster = Secured::formed(kind, login)?;
    let first_id = cluster.hosts.await_converged(15)?["cluster_id"].clone();
    cluster.ok(15, "root", "role grant-permission reader read app/ --prefix")?;
    cluster.ok(15, "root", "user grant-role alice reader")?;
    let accounts = cluster.accounts(15)?;

    cluster.lose_quorum_and_recover()?;
    let second_id = cluster.check(&accounts, &first_id)?;

    let put: Value = serde_json::from_str(&cluster.ok(15, "root", "put private 2 -w=json")?)?;
    cluster.manage("backup create")?;
    cluster.ok(15, "root", "put app/key bad")?;
    cluster.ok(15, "root", "user delete alice")?;
    let restore = format!("restore --confirm many --revision {}", put["header"]["revision"]);
    let refused = cluster.hosts.run(&restore.split(' ').collect::<Vec<_>>())?;
    ensure_safety!(refused.code == 5, "a deleted user returns without consent: {refused:?}");
    cluster.manage(&format!("{restore} --allow-weaker-auth"))?;
    cluster.check(&accounts, &second_id)?;
    // Only a manager that is still root can take a backup.
    cluster.manage("backup create").map(drop)
}

#[test]
fn users_and_roles_survive_a_recovery_and_a_restore() -> Result<()> {
    keeps_accounts(Kind::Real35, Login::Password)
}

#[test]
fn soak_accounts_of_3_3_survive() -> Result<()> {
    keeps_accounts(Kind::Real33, Login::Password)?;
    keeps_accounts(Kind::Real33, Login::Certificate)
}

#[test]
fn soak_accounts_of_3_4_survive() -> Result<()> {
    keeps_accounts(Kind::Real34, Login::Password)?;
    keeps_accounts(Kind::Real34, Login::Certificate)
}

#[test]
fn soak_accounts_of_3_5_survive_with_tls() -> Result<()> {
    keeps_accounts(Kind::Real35, Login::Certificate)
}

#[test]
fn soak_accounts_of_3_6_survive() -> Result<()> {
    keeps_accounts(Kind::Real36, Login::Password)?;
    keeps_accounts(Kind::Real36, Login::Certificate)
}

#[test]
fn soak_accounts_of_3_7_survive() -> Result<()> {
    keeps_accounts(Kind::Real37, Login::Password)?;
    keeps_accounts(Kind::Real37, Login::Certificate)
}

/// A new cluster counts its epochs from 1, although its source may have been restored before.
#[tokio::test]
async fn soak_a_new_cluster_rejects_the_tokens_of_a_restored_source() -> Result<()> {
    let restore = ["restore", "--confirm", "it"];
    let binary = format!("[defaults]\nbinary = \"{}\"\n", oracle::server(Kind::Real35)?.display());
    let old = Managed::new(1, &format!("{binary}{AUTH}[backup]\nto = \"backups\"\n"))?;
    write_password(old.root())?;
    old.ended(&["apply"], 0)?;
    old.ended(&["backup", "create"], 0)?;
    ctl::ok(Version::V35, &old.endpoints(), &["put", "k", "bad"])?;
    old.ended(&[&restore[..], &["--revision", "1"]].concat(), 0)?;
    let mut api = Api::lazy(&old.urls()[0])?;
    for number in 0..500 {
        api.put("k", &number.to_string()).await?;
    }
    ctl::shell(
        Version::V35,
        &old.endpoints(),
        "etcdctl user add root:secret; etcdctl auth enable",
    )?;
    old.ended(&["backup", "create"], 0)?;
    let login = AuthenticateRequest { name: "root".into(), password: "secret".into() };
    let token = api.auth.authenticate(login).await?.into_inner().token;
    old.ended(&["stop", "--with-agent"], 0)?;

    let backups = old.root().join("backups");
    let new = format!("{binary}{AUTH}[backup]\nto = \"{}\"\n", backups.display());
    let new = Managed::new(1, &new)?;
    write_password(new.root())?;
    new.ended(&restore, 0)?;
    let mut read = Request::new(RangeRequest { key: "k".into(), ..RangeRequest::default() });
    read.metadata_mut().insert("token", token.parse()?);
    let answer = Api::lazy(&new.urls()[0])?.kv.range(read).await;
    assert_eq!(answer.err().map(|status| status.code()), Some(Code::Unauthenticated));
    let value = ctl::ok(Version::V35, &new.endpoints(), &["--user=root:secret", "get", "k"])?;
    assert_eq!(value, "k\n499\n");
    Ok(())
}
