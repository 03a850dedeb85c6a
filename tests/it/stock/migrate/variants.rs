//! `migrate` between versions, with TLS and authentication, and with sources that misbehave.

use std::{
    fs::{self, File},
    io::Write,
    process::Command,
};

use anyhow::{Context, Result, ensure};
use client::{Client, Credential};
use disk::RealDisk;

use super::{
    OPEN, Writer, assert_migrated, await_copied, connect, follow, is_closed, lease, migrate,
};
use crate::harness::{
    cluster::{Cluster, READY},
    ctl,
    manager::Managed,
    oracle::{self, Kind, Version},
    phrases,
    safety::ensure_safety,
    wait,
};

const AUTH: &str = "[auth]\nuser = \"root\"\npassword-file = \"password\"\n";
const TLS: &str = "[tls]\nmode = \"files\"\ncert-file = \"n.pem\"\nkey-file = \"n.key\"\ntrusted-ca-file = \"ca.pem\"\n";
const LOGIN: &str = "--from-user root --from-password-file password";
const VISIBLE_V2: &str = "--skip-hidden-v2-keys";
const ENABLE: &str = "etcdctl user add root:secret; etcdctl role add root; etcdctl user grant-role root root
    etcdctl user add app:old; etcdctl role add app; etcdctl role grant-permission --prefix app read key/
    etcdctl user grant-role app app; etcdctl auth enable";

fn login(url: &str, user: &str, password: &'static str) -> Result<Client> {
    let credential = Credential::new(user.to_owned(), move || Ok(password.to_owned()));
    Ok(connect(url)?.with_credential(Some(credential)))
}

fn target_of(kind: Kind, count: usize, extra: &str) -> Result<Managed> {
    let binary = match kind {
        Kind::Ours => String::new(),
        _ => format!("[defaults]\nbinary = \"{}\"\n", oracle::server(kind)?.display()),
    };
    let target = Managed::new(count, &format!("{binary}{extra}"))?;
    disk::replace(&RealDisk, &target.root().join("password"), b"secret\n")?;
    Ok(target)
}

/// A password changes after the first copy, which no revision shows.
async fn migrates_with_authentication(from: Kind, to: Kind, count: usize) -> Result<()> {
    let source = Cluster::start(from, 1, &[]).await?;
    let (url, target) = (source.endpoints(), target_of(to, count, AUTH)?);
    lease(&source, 1, 600, "kept").await?;
    lease(&source, 2, 700, "").await?;
    ctl::shell(Version::V35, &url, &format!("export ETCDCTL_COMMAND_TIMEOUT=30s; {ENABLE}"))?;
    let old = login(&url, "root", "secret")?;
    let writer = Writer::start(old.clone());
    migrate(&target, &url, "--dry-run", 1)?;
    let options =
        &if from == Kind::Real33 { format!("{LOGIN} {VISIBLE_V2}") } else { LOGIN.to_owned() };
    migrate(&target, &url, options, 6)?;
    ensure_safety!(is_closed(&target).await?, "the new cluster serves before the cut-over");
    ensure!(!migrate(&target, &url, options, 6)?.has("snapshot"));
    writer.stop().await?;
    let passwd = "echo new | etcdctl --dial-timeout 30s --command-timeout 30s --user root:secret user passwd app --interactive=false";
    ctl::shell(Version::V35, &url, passwd)?;
    migrate(&target, &url, &format!("{options} {OPEN}"), 0)?;
    let new = &target.urls()[0];
    assert_migrated(&old, &login(new, "root", "secret")?).await?;
    login(new, "app", "new")?.get("key/1").await?;
    ensure_safety!(login(new, "app", "new")?.get("kept").await.is_err(), "app reads any key");
    ensure_safety!(login(new, "app", "old")?.get("key/1").await.is_err(), "the old password works");
    ensure_safety!(connect(new)?.get("key/1").await.is_err(), "authentication is off");
    target.ended(&["apply"], 0).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_source_without_authentication_needs_consent_and_gets_that_of_the_spec() -> Result<()> {
    let source = Cluster::start(Kind::Ours, 1, &[]).await?;
    let spec = format!("{AUTH}enabled = true\n[defaults.flags]\nbcrypt-cost = 4\n");
    let (url, target) = (source.endpoints(), target_of(Kind::Ours, 1, &spec)?);
    connect(&url)?.put("k", "v").await?;
    migrate(&target, &url, OPEN, 5)?;
    migrate(&target, &url, &format!("{OPEN} --allow-weaker-auth"), 0)?;
    let new = &target.urls()[0];
    ensure_safety!(connect(new)?.get("k").await.is_err(), "authentication is off");
    assert_eq!(login(new, "root", "secret")?.get("k").await?.kvs.len(), 1);
    Ok(())
}

macro_rules! matrix {
    ($($name:ident: $from:ident to $count:literal $to:ident,)*) => {$(
        #[tokio::test(flavor = "multi_thread")]
        async fn $name() -> Result<()> {
            Box::pin(migrates_with_authentication(Kind::$from, Kind::$to, $count)).await
        }
    )*};
}

matrix! {
    soak_from_3_3_to_etcd_node: Real33 to 1 Ours,
    soak_from_3_4_to_3_6: Real34 to 1 Real36,
    soak_from_3_5_to_3_5: Real35 to 3 Real35,
    soak_from_3_6_to_3_7: Real36 to 1 Real37,
    soak_from_3_7_to_etcd_node: Real37 to 3 Ours,
    soak_from_etcd_node_to_3_4: Ours to 1 Real34,
}

#[tokio::test(flavor = "multi_thread")]
async fn soak_a_source_with_tls_is_read_with_a_client_certificate() -> Result<()> {
    let source = target_of(Kind::Real34, 1, "[tls]\nmode = \"managed\"\n")?;
    source.ended(&["pki", "init", "--file", "cluster.toml"], 0)?;
    source.ended(&["apply"], 0)?;
    let shell = |lines: &str| {
        let (root, manager) = (source.root().display(), oracle::manager());
        let prepare = format!("cd {root}; eval \"$({} endpoints)\"", manager.display());
        ctl::shell(Version::V35, "", &format!("{prepare}; {lines}"))
    };
    shell(&format!("etcdctl put key/1 value; {ENABLE}"))?;
    let trust = shell("echo --from-cacert $ETCDCTL_CACERT")?;
    let identity = shell("echo --from-cert $ETCDCTL_CERT --from-key $ETCDCTL_KEY")?;
    let (url, target) =
        (source.endpoints().replace("http:", "https:"), target_of(Kind::Ours, 1, AUTH)?);
    migrate(&target, &url, &format!("--dry-run {trust}"), 1)?;
    migrate(&target, &url, &format!("--dry-run {identity}"), 1)?;
    migrate(&target, &url, &format!("{trust} {identity}"), 6)?;
    // The auth revision of 3.4 comes from its metrics, which need TLS as well.
    ensure!(!migrate(&target, &url, &format!("{trust} {identity} {OPEN}"), 0)?.has("snapshot"));
    assert_eq!(login(&target.urls()[0], "app", "old")?.get("key/1").await?.kvs[0].value, "value");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn soak_v2_keys_are_reported() -> Result<()> {
    let (source, target) = (Cluster::start(Kind::Real33, 1, &[]).await?, Managed::new(1, "")?);
    let url = source.endpoints();
    let dry_run = &format!("--dry-run {VISIBLE_V2}");
    assert_eq!(migrate(&target, &url, dry_run, 0)?.last("source")["v2_keys"], "absent");
    ctl::shell(Version::V33, &url, "ETCDCTL_API=2 etcdctl set /old 1")?;
    assert_eq!(migrate(&target, &url, dry_run, 0)?.last("source")["v2_keys"], "present");
    Ok(())
}

/// A cluster that is created again with the same settings has the same cluster ID.
#[tokio::test(flavor = "multi_thread")]
#[expect(clippy::disallowed_methods, reason = "simulates a container that lost its volume")]
async fn soak_a_source_with_the_same_id_and_another_history_is_never_opened() -> Result<()> {
    let (mut source, target) = (Cluster::start(Kind::Real35, 1, &[]).await?, Managed::new(1, "")?);
    let url = source.endpoints();
    connect(&url)?.put("a", "first").await?;
    migrate(&target, &url, "", 6)?;
    migrate(&target, &url, "--work-dir second", 6)?;
    source.nodes[0].kill();
    fs::remove_dir_all(source.nodes[0].data_dir())?;
    source.nodes[0].start()?;
    source.ready().await?;
    // The source is behind the copy, then level with it, then ahead of it.
    migrate(&target, &url, OPEN, 5)?;
    connect(&url)?.put("a", "other").await?;
    migrate(&target, &url, OPEN, 1)?;
    connect(&url)?.put("b", "other").await?;
    migrate(&target, &url, &format!("{OPEN} --work-dir second"), 5)?;
    ensure_safety!(is_closed(&target).await?, "the new cluster serves before the cut-over");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn soak_large_changes_a_damaged_copy_and_an_expiring_lease_are_survived() -> Result<()> {
    let (source, target) = (Cluster::start(Kind::Real36, 1, &[]).await?, Managed::new(1, "")?);
    let (url, old) = (source.endpoints(), connect(&source.endpoints())?);
    migrate(&target, &url, "", 6)?;
    // The source sends these in one watch response, and they span several batches of the comparison.
    for number in 0..40_u8 {
        old.put(format!("large/{number}"), vec![number; 1 << 20]).await?;
    }
    let mut following = follow(&target, &url)?;
    await_copied(&following, old.revision().await?.get())?;
    ensure!(!super::Lines::parse(&following.log()).has("snapshot"));
    following.signal(nix::sys::signal::Signal::SIGINT)?;
    assert_eq!(following.wait(READY)?.code(), Some(6));

    disk::replace(&RealDisk, &target.root().join("it.migration/copy.db"), b"damaged")?;
    ensure!(migrate(&target, &url, "", 6)?.has("snapshot"));
    old.delete("large/20").await?;
    old.put("large/30", "small").await?;
    lease(&source, 1, 6, "expires").await?;
    let opened = migrate(&target, &url, "--writers-stopped --settle 8s", 0)?;
    assert_eq!(opened.last("result")["leases"], 0);
    assert_migrated(&old, &connect(&target.urls()[0])?).await
}

#[tokio::test(flavor = "multi_thread")]
#[expect(clippy::disallowed_methods, reason = "the test runs the program under test")]
async fn soak_at_a_terminal_only_a_true_confirmation_opens_the_cluster() -> Result<()> {
    let (source, target) = (Cluster::start(Kind::Real35, 1, &[]).await?, Managed::new(3, "")?);
    let (url, old) = (source.endpoints(), connect(&source.endpoints())?);
    let writer = Writer::start(old.clone());
    let (terminal, log) = (nix::pty::openpty(None, None)?, target.root().join("terminal.log"));
    let (mut keyboard, output) = (File::from(terminal.master), File::create(&log)?);
    let mut child = Command::new(oracle::manager())
        .args(["migrate", "--from", &url, "--settle", "1s"])
        .env("ETCD_MANAGER_CONTEXTS", target.root().join("contexts.toml"))
        .current_dir(target.root())
        .stdin(terminal.slave)
        .stdout(output.try_clone()?)
        .stderr(output)
        .spawn()?;
    let printed = || fs::read_to_string(&log).unwrap_or_default();
    let await_prompt = |count| {
        wait::until_blocking(READY, "the command asks", || {
            if printed().matches(phrases::change::PRESS_ENTER).count() == count {
                Ok(())
            } else {
                Err(printed())
            }
        })
    };
    await_prompt(1)?;
    keyboard.write_all(b"\nno\n")?;
    await_prompt(2)?;
    keyboard.write_all(b"\nyes\n")?;
    await_prompt(3)?;
    ensure_safety!(is_closed(&target).await?, "the new cluster serves before the cut-over");
    writer.stop().await?;
    keyboard.write_all(b"\nyes\n")?;
    let status = wait::until_blocking(READY, "the command exits", || {
        child.try_wait()?.with_context(printed)
    });
    ensure!(status?.success(), "{}", printed());
    assert_migrated(&old, &connect(&target.urls()[0])?).await
}

/// etcd 3.4 crashes on log entries of calls that only 3.5 has.
#[tokio::test(flavor = "multi_thread")]
async fn soak_a_source_in_the_middle_of_an_upgrade_keeps_all_its_members() -> Result<()> {
    let mut source = Cluster::start_mixed(&[Kind::Real35, Kind::Real34, Kind::Real34], &[]).await?;
    let (url, target) = (source.nodes[0].url(), target_of(Kind::Ours, 1, AUTH)?);
    lease(&source, 1, 600, "kept").await?;
    ctl::shell(Version::V35, &url, &format!("export ETCDCTL_COMMAND_TIMEOUT=30s; {ENABLE}"))?;
    migrate(&target, &url, &format!("{LOGIN} {OPEN}"), 0)?;
    let new = login(&target.urls()[0], "root", "secret")?;
    assert_migrated(&login(&url, "root", "secret")?, &new).await?;
    ensure!(source.nodes.iter_mut().all(crate::harness::cluster::Node::is_alive));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn soak_a_manager_that_could_not_log_in_to_the_new_cluster_is_refused() -> Result<()> {
    let source = Cluster::start(Kind::Real35, 1, &["--bcrypt-cost=4"]).await?;
    let (url, target) = (source.endpoints(), target_of(Kind::Ours, 1, AUTH)?);
    ctl::shell(Version::V35, &url, &format!("export ETCDCTL_COMMAND_TIMEOUT=30s; {ENABLE}"))?;
    let check = |extra: &str, code| {
        target.write_spec(extra)?;
        migrate(&target, &url, &format!("{LOGIN} --dry-run"), code).map(drop)
    };
    disk::replace(&RealDisk, &target.root().join("old"), b"old\n")?;
    check(AUTH, 0)?;
    for user in ["root", "app", "absent"] {
        check(&format!("[auth]\nuser = \"{user}\"\npassword-file = \"old\"\n"), 5)?;
    }
    for (name, code) in [("root", 0), ("app", 5), ("absent", 5)] {
        let issue = format!(
            "cd {}; new='openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 99'
            $new -keyout ca.key -out ca.pem -subj /CN=ca
            $new -keyout n.key -out n.pem -subj /CN={name} -CA ca.pem -CAkey ca.key -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE",
            target.root().display()
        );
        ctl::shell(Version::V35, "", &issue)?;
        check(TLS, code)?;
    }
    // `[auth]` makes up for a certificate whose name is no user.
    let binary = format!("[defaults]\nbinary = \"{}\"\n", oracle::server(Kind::Real36)?.display());
    target.write_spec(&format!("{binary}{TLS}{AUTH}[backup]\nto = \"backups\"\n"))?;
    migrate(&target, &url, &format!("{LOGIN} {OPEN}"), 0)?;
    target.ended(&["backup", "create"], 0)?;
    target.ended(&["apply"], 0).map(drop)
}
