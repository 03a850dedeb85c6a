//! etcd's users and roles on the cluster that `init --auth` creates.

use std::{fs, time::Duration};

use anyhow::{Result, ensure};

use crate::harness::{
    hosts::{Hosts, Profile, copy_dir, joined},
    manager::pids,
    oracle::Kind,
    phrases::access,
    wait::until_blocking,
};

const SOON: Duration = Duration::from_secs(90);
const FILE_USER: &str =
    "\n[[user]]\nname = 'job'\nroles = 'web'\npassword-file = '/etc/etcd-manager/job.password'\n";

/// Runs a command, and checks its exit status and a part of its output.
fn expect(hosts: &Hosts, command: &str, code: i32, text: &str) -> Result<()> {
    let output = hosts.run(&Vec::from_iter(command.split(' ')))?;
    ensure!(
        output.code == code && [&output.out, &output.err].iter().any(|it| it.contains(text)),
        "{command}: {output:?}"
    );
    Ok(())
}

#[expect(clippy::disallowed_methods, reason = "simulates an operator's editor")]
fn append(hosts: &Hosts, tables: &str) -> Result<()> {
    Ok(fs::write(hosts.spec(), fs::read_to_string(hosts.spec())? + tables)?)
}

/// Runs a command while a client with a certificate but no user keeps trying to write.
fn run_against_a_stranger(hosts: &Hosts, command: &[&str], code: i32) -> Result<()> {
    let running = hosts.run_in_background(command);
    while !running.is_finished() {
        let put = hosts.etcdctl_as(
            "app",
            &[15, 16, 17],
            &["put", "early", "x", "--command-timeout=300ms"],
        )?;
        ensure!(put.code != 0, "a client without a user could write");
    }
    let output = joined(running)?;
    ensure!(output.code == code, "{output:?}");
    ensure!(hosts.succeed(&["ctl", "get", "early"])?.is_empty());
    Ok(())
}

fn create(server: Kind) -> Result<Hosts> {
    let hosts = Hosts::initialized_with(Profile::of(server), &["--auth"])?;
    run_against_a_stranger(&hosts, &["apply"], 0)?;
    expect(&hosts, "user add web --prefix /web/", 0, "grant read-write on prefix \"/web/\"")?;
    Ok(hosts)
}

/// Saves a snapshot without authentication, and returns the command that restores it.
fn save_open_snapshot(hosts: &Hosts) -> Result<[&'static str; 5]> {
    expect(hosts, "ctl auth disable", 0, "")?;
    expect(hosts, "ctl snapshot save open.db --endpoints https://10.0.34.15:2379", 0, "")?;
    expect(hosts, "apply", 0, "enable authentication")?;
    Ok(["restore", "--from-snapshot", "open.db", "--yes", "--allow-weaker-auth"])
}

fn applications_are_confined(server: Kind) -> Result<()> {
    let hosts = create(server)?;
    let ok = |command: &str, text: &str| expect(&hosts, command, 0, text);
    ok("user add db --prefix /db/ --read-prefix /web/ --password", "patroni.yml")?;
    ok("pki issue db --for client --renew", "renewed")?;
    ok("ctl --client web put /web/a one", "OK")?;
    ok("ctl --client db get /web/a", "one")?;
    expect(&hosts, "ctl --client db put /web/a two", 1, "permission denied")?;
    expect(&hosts, "ctl --client web get /db/a", 1, "permission denied")?;
    ok("user list", "read on prefix \"/web/\"")?;

    // Drift in declared names is corrected. Other users stay.
    ok("ctl user add guest:secret", "created")?;
    let audit = hosts.succeed(&["events", "--audit"])?;
    ensure!(audit.contains("user add guest") && !audit.contains("guest:secret"), "{audit}");
    ok("ctl role grant-permission web read /db/a", "updated")?;
    until_blocking(SOON, "status shows the drift", || {
        let status = hosts.run(&["status"])?;
        ensure!(status.out.contains("revoke read on key"), "{status:?}");
        Ok(())
    })?;
    append(&hosts, FILE_USER)?;
    expect(&hosts, "apply", 5, "cannot read the password of user job")?;
    let write = |host, password: &str| {
        hosts.shell(host, &format!("umask 77; echo {password} >/etc/etcd-manager/job.password"))
    };
    [(15, "first"), (16, "first"), (17, "other")]
        .into_iter()
        .try_for_each(|(host, it)| write(host, it))?;
    expect(&hosts, "apply", 5, "differ")?;
    ok("ctl --client web get /db/a", "")?;
    for (password, step) in [("hush-1", "add user job"), ("hush-2", "set the password of user job")]
    {
        (15..=17).try_for_each(|host| write(host, password))?;
        ok("apply", step)?;
        ok(&format!("ctl --client app --user job:{password} get /web/a"), "one")?;
    }
    expect(&hosts, "ctl --client web get /db/a", 1, "permission denied")?;
    ok("ctl user get guest", "guest")?;

    // etcd 3.4 does not report its auth revision.
    let revision = || hosts.run(&["ctl", "auth", "status"]).map(|it| it.out);
    let before = revision()?;
    ok("plan --output json", "\"steps\": []")?;
    ok("user add db --prefix /db/ --read-prefix /web/ --password", "already contains")?;
    ensure!(revision()? == before && (server == Kind::Real34 || before.contains("AuthRevision")));

    let password = fs::read_to_string(hosts.person("db").join("password"))?;
    for host in 15..=17 {
        let dir = "/var/lib/etcd-manager/agent";
        hosts
            .shell(host, &format!("grep -rq -e hush- -e {} {dir}; [ $? = 1 ]", password.trim()))?;
    }
    let running = || pids(&hosts.status_of(15)?);
    let old = running()?;
    ok("user remove db", "revoked  db")?;
    let restarted = old.iter().zip(running()?).filter(|(old, new)| **old != *new).count();
    assert_eq!(restarted, if server == Kind::Ours { 0 } else { 3 }, "only a restart ends watches");
    expect(&hosts, "ctl role get db", 1, "not found")?;
    let restore = save_open_snapshot(&hosts)?;
    write(17, "other")?;
    expect(&hosts, &restore.join(" "), 5, "differ")?;
    write(17, "hush-2")?;
    run_against_a_stranger(&hosts, &restore, 0)?;
    // A host has no CA, but knows the certificate.
    let removed = hosts.run_at(15, &["user", "remove", "web"])?;
    ensure!(removed.code == 0 && removed.out.contains("revoked  web"), "{removed:?}");
    expect(&hosts, "user add web --role web", 5, "--renew")?;
    expect(&hosts, "user remove root", 5, "root")?;
    hosts.shell(
        15,
        &format!("curl -fsS http://{}:2381/metrics | grep etcd_server_has_leader", hosts.host(16)),
    )
}

#[test]
fn applications_are_confined_from_the_first_request() -> Result<()> {
    applications_are_confined(Kind::Ours)
}

#[test]
fn soak_applications_are_confined_on_stock_etcd() -> Result<()> {
    [Kind::Real34, Kind::Real35, Kind::Real36, Kind::Real37]
        .into_iter()
        .try_for_each(applications_are_confined)
}

#[test]
fn soak_restored_users_are_reported_and_corrected() -> Result<()> {
    for server in [Kind::Ours, Kind::Real37] {
        let mut hosts = create(server)?;
        let ok = |command: &str, text: &str| expect(&hosts, command, 0, text);
        ok("ctl snapshot save old.db --endpoints https://10.0.34.15:2379", "")?;
        ok("user remove web", "delete user web")?;
        ok("user add db --prefix /db/ --password", "converged")?;
        // The hosts lack the password of `db`, so the command can only delete `web` again.
        let restore = "restore --from-snapshot old.db --yes --allow-weaker-auth";
        let output = hosts.run(&Vec::from_iter(restore.split(' ')))?;
        let text = output.out + &output.err;
        let is_named = [access::USER_RETURNED, "user add db"].iter().all(|it| text.contains(it));
        ensure!(output.code == 1 && is_named, "{text}");
        expect(&hosts, "ctl user get web", 1, "not found")?;
        ok("user add db", "converged")?;
        ok("ctl --client db put /db/a one", "OK")?;

        // A host that is down does not keep users from changing.
        hosts.power_off(if hosts.leader()? == 17 { 16 } else { 17 })?;
        until_blocking(SOON, "etcd has a leader", || expect(&hosts, "user list", 0, "db"))?;
        // Stock etcd cannot be restarted now, so the user's connections stay open.
        expect(&hosts, "user remove db", i32::from(server != Kind::Ours), "revoked  db")?;
    }
    Ok(())
}

#[test]
#[expect(clippy::disallowed_methods, reason = "simulates an operator's editor")]
fn soak_access_that_the_spec_has_withdrawn_stays_withdrawn() -> Result<()> {
    for server in [Kind::Ours, Kind::Real37] {
        let mut hosts = create(server)?;
        let restore = save_open_snapshot(&hosts)?;
        let old = pids(&hosts.status_of(15)?)?;
        fs::write(hosts.spec(), fs::read_to_string(hosts.spec())?.replace("/web/", "/new/"))?;
        expect(&hosts, "apply", 0, "revoke")?;
        let new = pids(&hosts.status_of(15)?)?;
        assert_eq!(old == new, server == Kind::Ours, "only a restart ends watches");

        // A command that does not restart the members leaves that to the next apply.
        expect(&hosts, "ctl role grant-permission web read /secret", 0, "")?;
        expect(&hosts, "user add db --prefix /db/", 0, "revoke")?;
        let warns = || hosts.run(&["status"]).map(|it| it.out.contains("[open-watches]"));
        assert_eq!(warns()?, server != Kind::Ours);
        expect(&hosts, "apply", 0, "")?;
        assert_eq!(new == pids(&hosts.status_of(15)?)?, server == Kind::Ours);
        ensure!(!warns()?);

        // The agents need no third host to apply the users before they admit clients.
        hosts.power_off(17)?;
        until_blocking(SOON, "etcd has a leader", || expect(&hosts, "user list", 0, "web"))?;
        run_against_a_stranger(&hosts, &restore, 6)?;
        expect(&hosts, "ctl --client web put /new/a one", 0, "OK")?;
        expect(&hosts, "ctl --client web put /web/a one", 1, "permission denied")?;
    }
    Ok(())
}

#[test]
fn soak_authentication_is_turned_on_and_off_with_a_password_for_the_manager_r20() -> Result<()> {
    for server in [Kind::Ours, Kind::Real37] {
        let hosts = Hosts::before_apply(Profile {
            settings: "[tls]\nclient-cert-user = false",
            ..Profile::of(server)
        })?;
        let ok = |command: &str, text: &str| expect(&hosts, command, 0, text);
        hosts.apply()?;
        ok("user add web --prefix /web/", "not enforced")?;
        ok("ctl user add root --no-password", "created")?;
        hosts.set("[auth]\nenabled = true")?;
        expect(&hosts, "apply", 5, access::WOULD_LOCK_OUT)?;
        hosts.set("[auth]\nuser = 'root'\npassword-file = '/etc/etcd-manager/root.password'")?;
        (15..=17).try_for_each(|it| {
            hosts.shell(it, "umask 77; echo hush >/etc/etcd-manager/root.password")
        })?;
        ok("apply", "enable authentication")?;
        ok("ctl --client web put /web/a one", "OK")?;
        expect(&hosts, "ctl get /web/a", 1, "user name is empty")?;
        hosts.set("[auth]\nenabled = false")?;
        ok("apply", "disable authentication")?;
        ok("ctl get /web/a", "one")?;
    }
    Ok(())
}

/// Rotates `name` on a workstation that lacks its directory.
#[expect(clippy::disallowed_methods, reason = "simulates another workstation")]
fn rotate(hosts: &Hosts, name: &str) -> Result<()> {
    let (kept, new) = (tempfile::tempdir()?, format!("{name}.gen2"));
    let old = kept.path().join(name);
    copy_dir(&hosts.person(name), &old)?;
    fs::remove_dir_all(hosts.person(name))?;
    let put = |user: &str| hosts.run(&["ctl", "--client", user, "put", "/web/a", "one"]);
    let old_works = || -> Result<bool> {
        copy_dir(&old, &hosts.person(name))?;
        let code = put(name)?.code;
        fs::remove_dir_all(hosts.person(name))?;
        Ok(code == 0)
    };
    let retire = format!("user rotate {name} --retire-old");

    // Neither without a rotation, nor before the new user exists, is anything retired.
    expect(hosts, &retire, 0, "")?;
    hosts.succeed(&["user", "rotate", name, "--no-apply"])?;
    expect(hosts, &retire, 5, &new)?;
    hosts.succeed(&["user", "rotate", name])?;
    ensure!(old_works()? && put(&new)?.code == 0);
    expect(hosts, &format!("ctl --client {new} get /other"), 1, "permission denied")?;

    // The apply that deletes the user also revokes its certificate.
    expect(hosts, &format!("{retire} --no-apply"), 0, "")?;
    expect(hosts, "apply", 0, &format!("revoked  {name} "))?;
    expect(hosts, &retire, 0, "")?;
    ensure!(!old_works()? && put(&new)?.code == 0);
    expect(hosts, &format!("user add {name} --prefix /web/"), 0, &new)
}

#[test]
#[expect(clippy::disallowed_methods, reason = "simulates two checkouts of the spec")]
fn soak_credentials_are_restored_reset_and_rotated() -> Result<()> {
    for server in [Kind::Ours, Kind::Real37] {
        let hosts = create(server)?;
        let ok = |command: &str, text: &str| expect(&hosts, command, 0, text);
        let outdated = fs::read(hosts.spec())?;
        ok("user add db --prefix /web/ --password", "")?;
        let current = fs::read(hosts.spec())?;
        fs::write(hosts.spec(), outdated)?;
        ensure!(hosts.run(&["apply"])?.code == 5, "the file is an earlier revision");
        let applied = hosts.run(&["apply", "--revert"])?;
        let text = format!("{}{}", applied.out, applied.err);
        ensure!(applied.code == 0 && text.contains("delete user db"), "{text}");
        fs::write(hosts.spec(), current)?;
        // A new user of that name must not inherit the certificate.
        ensure!(hosts.run(&["user", "add", "db"])?.code == 5);
        ok("pki issue db --for client --no-common-name --renew", "")?;
        ok("user add db", "converged")?;
        ok("ctl --client db put /web/a one", "OK")?;
        ok("user add db --reset-password", "etcd-manager user rotate db")?;

        ensure!(hosts.run(&["user", "rotate", "admin"])?.code == 5);
        ensure!(hosts.run(&["user", "rotate", "unknown"])?.code == 2);
        rotate(&hosts, "web")?;
        rotate(&hosts, "db")?;
        ok("user rotate db", "db.gen3")?;
        ok("user remove db.gen3", "db.gen2")?;
        ok("ctl --client db.gen2 put /web/a one", "OK")?;
        ok("user remove db.gen2", "")?;
        expect(&hosts, "ctl role get db", 1, "not found")?;

        hosts.set("[defaults.flags]\nmax-txn-ops = 256")?;
        let plan = hosts.succeed(&["plan"])?;
        ensure!(plan.contains(access::LOGINS_END) == (server != Kind::Ours), "{plan}");
    }
    Ok(())
}
