//! Diagnosis, backups and undo by `--endpoints`, against stock etcd without agents.

mod diagnosis;
mod does_not_start;
mod history;
mod jobs;
mod rescue;

use std::{collections::BTreeMap, fs, os::unix::process::CommandExt as _, process::Command};

use anyhow::{Context, Result, ensure};
use disk::{Disk as _, RealDisk};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::harness::{
    cluster::{Cluster, READY},
    ctl::Said,
    http,
    oracle::{self, Kind},
    phrases,
    ports::Port,
    release,
    safety::{ensure_safety, ensure_safety_eq},
    skip,
    store_servers::SeaweedFs,
    wait,
};

const NOBODY: u32 = 65_534;
const CREATE: &str = "etcd-manager backup create --endpoints $URL --cluster";
const UNDO: &str = "etcd-manager restore --endpoints $URL --prefix /app/";
const FILL: &str = "for key in a b c; do etcdctl put /app/$key old-$key; done";
const READ: &str = "etcdctl get /app/ --prefix";

/// A shell in an empty home directory. `$URL` is the first member's.
struct Shell {
    home: TempDir,
    variables: BTreeMap<&'static str, String>,
    user: Option<u32>,
}

impl Shell {
    fn new(cluster: &Cluster) -> Result<Self> {
        let (home, node) = (tempfile::tempdir()?, &cluster.nodes[0]);
        let [ours, stock] =
            [oracle::manager(), oracle::server(node.kind)?].map(|it| it.with_file_name(""));
        let url = node.flag("--advertise-client-urls");
        let variables = BTreeMap::from([
            ("PATH", format!("{}:{}:/usr/bin:/bin", stock.display(), ours.display())),
            ("HOME", home.path().display().to_string()),
            ("URL", url.to_owned()),
            ("ETCDCTL_ENDPOINTS", url.to_owned()),
        ]);
        Ok(Self { home, variables, user: None })
    }

    /// Returns the standard output.
    #[expect(clippy::disallowed_methods, reason = "the tests run the documented commands")]
    fn run(&self, code: i32, script: &str) -> Result<String> {
        let mut command = Command::new("/bin/bash");
        command.args(["-euc", script]).env_clear().envs(&self.variables).current_dir(&self.home);
        if let Some(user) = self.user {
            command.uid(user).gid(user);
        }
        let said = Said::from(command.output()?);
        ensure!(said.code == code, "{script}: {said:?}");
        Ok(said.out)
    }

    /// Requires `text` exactly once in the two output streams, and returns them.
    fn says(&self, code: i32, command: &str, text: &str) -> Result<String> {
        let said = self.run(code, &format!("{command} 2>&1"))?;
        ensure!(said.matches(text).count() == 1, "{command}: expected {text:?} once: {said}");
        Ok(said)
    }

    fn json(&self, code: i32, command: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.run(code, &format!("{command} --output json"))?)?)
    }

    /// The codes that `doctor` reports, except for the known faults of the release.
    fn problems(&self, code: i32) -> Result<Value> {
        let report = self.json(code, "etcd-manager doctor --endpoints $URL --cluster")?;
        Ok(report["problems"]
            .as_array()
            .context("problems")?
            .iter()
            .map(|it| it["code"].clone())
            .filter(|code| code != "version-fault")
            .collect())
    }
}

/// The members' gRPC counters that are not zero, except for the permitted methods.
fn calls_except(cluster: &Cluster, permitted: &[&str]) -> Result<Vec<String>> {
    let is_other = |line: &&str| {
        line.starts_with("grpc_server_started_total{")
            && !line.ends_with(" 0")
            && !permitted.iter().any(|it| line.contains(&format!("grpc_method=\"{it}\"")))
    };
    let mut calls = Vec::new();
    for node in &cluster.nodes {
        let page = http::request("GET", &node.url(), "/metrics")?.body;
        calls.extend(page.lines().filter(is_other).map(str::to_owned));
    }
    ensure!(!calls.is_empty(), "the test's own writes are not counted");
    Ok(calls)
}

#[tokio::test]
async fn diagnosis_and_backups_call_only_permitted_methods() -> Result<()> {
    let mut cluster = Cluster::start(Kind::Real34, 3, &[]).await?;
    let shell = Shell::new(&cluster)?;
    shell.run(0, FILL)?;
    let mut permitted = vec!["Status", "MemberList", "Range", "Alarm"];
    let before = calls_except(&cluster, &permitted)?;

    let status = "etcd-manager status --endpoints $URL";
    let alone = shell.json(0, status)?;
    ensure!(alone["unknown_voters"] == 2 && alone["tolerance"].is_null(), "{alone}");
    shell.run(3, &format!("{status} --check"))?;
    shell.says(0, status, "not checked:")?;
    shell.says(
        0,
        &format!("{status} --check --cluster"),
        "3 voters healthy, survives 1 failure",
    )?;
    ensure_safety_eq!(calls_except(&cluster, &permitted)?, before);
    let doctor = "etcd-manager doctor --endpoints $URL --cluster --output json";
    ensure!(shell.says(0, doctor, "same hash")?.contains("CVE-2026-33413"));
    permitted.push("HashKV");
    ensure_safety_eq!(calls_except(&cluster, &permitted)?, before);

    // The second voter is found without `--cluster`.
    let create = "etcd-manager backup create --endpoints $URL --to b";
    let confirmed = shell.json(0, create)?;
    ensure!(
        confirmed["verification_level"] == "data" && confirmed["pruned"] == json!([]),
        "{confirmed}"
    );
    ensure!(shell.json(0, "etcd-manager backup usage --endpoints $URL")?["total"]["keys"] == 3);
    shell.says(0, "etcd-manager backup verify --from b --max-age 1h", "verified (level: data)")?;
    permitted.push("Snapshot");
    ensure_safety_eq!(calls_except(&cluster, &permitted)?, before);

    cluster.nodes[2].stop()?;
    cluster.ready().await?;
    ensure!(
        shell.problems(1)? == json!(["member-unhealthy", "no-redundancy", "authentication-off"])
    );

    // The other voter advertises a URL on which it does not listen.
    let (node, closed) = (&mut cluster.nodes[1], Port::take()?);
    node.stop()?;
    node.set_flag("--advertise-client-urls", &closed.url());
    node.start()?;
    let published = format!("etcdctl member list | grep -F {} && {FILL}", closed.url());
    wait::until_blocking(READY, "the URL is published", || shell.run(0, &published))?;
    let unconfirmed = shell.json(1, &format!("{create} --job alone --keep-last 1"))?;
    ensure_safety!(unconfirmed["verification_level"].is_null(), "{unconfirmed}");
    let again = shell.json(1, &format!("{FILL} >&2; {create} --job alone --keep-last 1"))?;
    ensure_safety!(again["pruned"] == json!([]), "{again}");
    let allowed = shell.json(0, &format!("{create} --job alone --allow-unconfirmed"))?;
    ensure_safety!(allowed["verification_level"].is_null(), "{allowed}");
    Ok(())
}

#[tokio::test]
async fn nothing_is_pruned_after_a_failure_or_for_an_emptied_cluster() -> Result<()> {
    let mut cluster = Cluster::start(Kind::Real35, 1, &[]).await?;
    let shell = Shell::new(&cluster)?;
    let create = format!("{CREATE} --to b --state-dir s --keep-last 1");
    shell.run(0, &format!("{FILL}; {create}"))?;
    let checksums = || shell.run(0, "cksum b/*/*-e1-*");
    let before = checksums()?;

    let lock = RealDisk.lock(&shell.home.path().join("s/writer-etcd/lock"))?;
    shell.run(7, &create)?;
    drop(lock);
    shell.run(5, &format!("{CREATE} --to b/* --keep-last 1"))?;
    cluster.nodes[0].kill();
    shell.run(1, &create)?;
    ensure_safety_eq!(checksums()?, before);

    // The same flags give the same cluster ID. The first time, only the values differ.
    for (round, refill) in [FILL.replace("old", "new"), String::new()].iter().enumerate() {
        cluster.nodes[0].kill();
        shell.run(0, &format!("mv {} lost-{round}", cluster.nodes[0].data_dir().display()))?;
        cluster.nodes[0].start()?;
        cluster.ready().await?;
        shell.run(0, refill)?;
        let created = shell.json(1, &create)?;
        ensure_safety!(
            created["pruned"] == json!([]) && created["warnings"] != json!([]),
            "{created}"
        );
    }
    shell.run(0, FILL)?;
    let pruned = shell.json(0, &create)?["pruned"].take();
    ensure!(pruned[0].to_string().contains("-e3-") && pruned[1].is_null(), "{pruned}");
    shell.run(0, "etcdctl del /app/ --prefix")?;
    let emptied = shell.json(1, &create)?;
    ensure_safety!(emptied["pruned"] == json!([]), "{emptied}");
    ensure_safety_eq!(checksums()?, before);

    let verify = "etcd-manager backup verify --from b";
    shell.run(0, &create)?;
    let said = shell.says(1, verify, "`--accept-loss ")?;
    let accept = said.rsplit('`').nth(1).context("the option")?;
    let listed = shell.says(0, "etcd-manager backup list --from b", "restorable: epoch 1")?;
    ensure!(!listed.contains("warning"), "{listed}");
    let undo = "etcd-manager restore --endpoints $URL --prefix /app/ --from b --yes";
    shell.says(5, undo, "-e3-r4\n")?;
    let refused = shell.says(5, "etcd-manager backup export e.db --from b", "-e3-r4\n")?;
    let export = phrases::restore::advised(&refused)?.join(" ");
    shell.says(0, &format!("etcd-manager {export}"), "keys: 3")?;
    shell.run(0, "grep -x /e.db .gitignore")?;
    shell.run(0, &format!("{verify} {accept}; {FILL}; {create}; {verify}"))?;
    shell.run(1, &format!("etcdctl del /app/ --prefix; {create}"))?;
    shell.says(1, &format!("{verify} {accept}"), phrases::backup::MAY_HAVE_LOST_DATA)?;
    shell.says(0, &format!("mv b unmounted; {create}"), phrases::backup::DIRECTORY_GONE)?;
    Ok(())
}

#[tokio::test]
async fn keys_return_from_a_backup_a_snapshot_and_an_export() -> Result<()> {
    let mut cluster = Cluster::start(Kind::Real36, 1, &["--bcrypt-cost=4"]).await?;
    let mut shell = Shell::new(&cluster)?;
    shell.run(0, &format!("{FILL}; etcdctl user add root:secret; etcdctl auth enable"))?;
    shell.run(0, "etcdctl --user root:secret user add app:secret")?;
    for (login, advice) in
        [("", "role `root`"), ("app:secret", "role `root`"), ("root:wrong", "ETCDCTL_USER")]
    {
        let said = shell.says(1, &format!("ETCDCTL_USER={login} {CREATE} --to b"), advice)?;
        ensure!(!said.contains("etcd runs"), "{said}");
    }
    let padded = format!("echo 'secret ' >p; {CREATE} --to b --user root --password-file p");
    shell.says(1, &padded, phrases::backup::PADDED_PASSWORD)?;
    shell.variables.insert("ETCDCTL_USER", "root:secret".to_owned());
    let expected = shell.run(0, READ)?;
    ensure!(shell.problems(0)? == json!([]));
    shell.run(0, &format!("etcd-manager backup keygen k; {CREATE} --to b --key-file k"))?;
    shell.run(0, "etcdctl snapshot save s.db; head -c 8224 s.db >cut.db")?;
    shell.run(0, "head -c -32 s.db >bare.db; gzip s.db")?;
    shell.says(1, "etcd-manager backup verify --from-snapshot bare.db", "member/snap/db")?;
    ensure!(shell.json(0, "etcd-manager backup verify --from-snapshot s.db.gz")?["keys"] == 3);
    shell.run(1, "etcd-manager backup verify --from-snapshot cut.db")?;
    shell.run(2, "etcd-manager backup verify --from b")?;
    shell.run(2, "etcd-manager restore --endpoints $URL --from b --offline-key k --yes")?;

    for source in ["--from b --offline-key k", "--from-snapshot s.db.gz"] {
        shell.run(0, &format!("etcdctl del /app/ --prefix; {UNDO} {source} --dry-run"))?;
        let said = shell.says(5, &format!("{UNDO} {source}"), "--confirm ")?;
        let command = phrases::restore::advised(&said)?.join(" ");
        ensure_safety_eq!(shell.run(0, READ)?, "");
        shell.run(0, &format!("etcd-manager {command}"))?;
        ensure_safety_eq!(shell.run(0, READ)?, expected);
    }
    shell.run(0, "cp -a b mixed")?;
    let said = shell.says(5, &format!("{CREATE} --to mixed"), "--no-encryption")?;
    shell.says(5, &format!("{CREATE} --to mixed --state-dir lost"), "--no-encryption")?;
    shell.run(0, "diff -r b mixed")?;
    ensure!(shell.json(0, said.lines().last().context("a command")?)?["encrypted"] == false);
    restore_export(&mut cluster, &shell, "--from b --offline-key k", &expected)
}

/// Replaces every member's data with the commands that `backup export` prints.
fn restore_export(
    cluster: &mut Cluster,
    shell: &Shell,
    source: &str,
    expected: &str,
) -> Result<()> {
    let printed = shell.run(0, &format!("etcd-manager backup export e.db {source}"))?;
    shell.run(0, &printed)?;
    for node in &mut cluster.nodes {
        node.kill();
        let dir = shell.home.path().join(format!("{}.restored", node.name));
        node.set_flag("--data-dir", &dir.display().to_string());
    }
    for node in &mut cluster.nodes {
        node.start()?;
    }
    let found = wait::until_blocking(READY, "the restored cluster serves", || shell.run(0, READ))?;
    ensure_safety_eq!(found, expected);
    Ok(())
}

/// As from kubeadm: RSA keys, a server certificate for both usages, and a client without names.
const CERTIFICATES: &str = r#"
openssl req -x509 -newkey rsa:2048 -nodes -keyout ca.key -out ca.crt -subj /CN=etcd-ca -days 3650
issue() {
    openssl req -newkey rsa:2048 -nodes -keyout $1.key -subj /CN=$2 |
        openssl x509 -req -CA ca.crt -CAkey ca.key -CAcreateserial -days ${days:-365} -out $1.crt \
            -extfile <(printf '%s\n' keyUsage=critical,digitalSignature,keyEncipherment basicConstraints=critical,CA:FALSE "${@:3}")
}
issue server control-plane extendedKeyUsage=serverAuth,clientAuth subjectAltName=DNS:localhost,IP:127.0.0.1
issue client kube-etcd-healthcheck-client extendedKeyUsage=clientAuth
days=0 issue expired old-client extendedKeyUsage=clientAuth
"#;

/// Three members that require client certificates, and a shell of the user `nobody`.
fn like_kubeadm(kind: Kind) -> Result<(Cluster, Shell)> {
    let mut cluster = Cluster::prepare(&[kind; 3], &["--client-cert-auth=true"])?;
    for node in &mut cluster.nodes {
        let url = node.url().replace("http:", "https:");
        node.set_flag("--listen-client-urls", &url);
        node.set_flag("--advertise-client-urls", &url);
    }
    let mut shell = Shell::new(&cluster)?;
    shell.run(0, CERTIFICATES)?;
    // The user may have no access to the build directory.
    shell
        .run(0, &format!("cp $(type -P etcd-manager etcd-node etcdctl) .; chown -R {NOBODY} ."))?;
    let home = shell.home.path().display().to_string();
    shell.user = Some(NOBODY);
    shell.variables.insert("PATH", format!("{home}:/usr/bin:/bin"));
    for (name, file) in [
        ("ETCDCTL_CACERT", "ca.crt"),
        ("ETCDCTL_CERT", "client.crt"),
        ("ETCDCTL_KEY", "client.key"),
    ] {
        shell.variables.insert(name, file.to_owned());
    }
    for node in &mut cluster.nodes {
        for (flag, file) in [
            ("--trusted-ca-file", "ca.crt"),
            ("--cert-file", "server.crt"),
            ("--key-file", "server.key"),
        ] {
            node.set_flag(flag, &format!("{home}/{file}"));
        }
        node.start()?;
    }
    let check = "etcd-manager status --endpoints $URL --cluster --check";
    wait::until_blocking(READY, "all members serve", || shell.run(0, check))?;
    Ok((cluster, shell))
}

#[test]
fn soak_an_unprivileged_user_backs_up_every_version_to_s3_and_undoes_a_deletion() -> Result<()> {
    skip::unless_root()?;
    let s3 = SeaweedFs::start()?;
    s3.send("PUT", "/backups", "Accept: */*\r\n\r\n")?;
    for kind in [Kind::Real34, Kind::Real35, Kind::Real36, Kind::Real37] {
        let (mut cluster, shell) = like_kubeadm(kind)?;
        shell.run(
            0,
            &format!(
                "echo '{}' >s3.env; etcd-manager backup keygen k; {FILL}",
                s3.credentials("admin")
            ),
        )?;
        // The upload needs several parts.
        shell.run(
            0,
            "for n in {1..10}; do head -c 1000000 /dev/urandom | etcdctl put /big/$n; done",
        )?;
        let expected = shell.run(0, READ)?;
        ensure!(shell.problems(0)? == json!([]), "{kind:?}");

        shell.says(0, "etcd-manager doctor --endpoints $URL --cluster", "certificates: other")?;

        let skip = "ETCDCTL_INSECURE_SKIP_TLS_VERIFY";
        shell.says(1, &format!("ETCDCTL_CACERT= {skip}=true {CREATE} --to b"), skip)?;
        let expired =
            "etcd-manager backup usage --endpoints $URL --cert expired.crt --key expired.key";
        wait::until_blocking(READY, "the expiry is named", || {
            shell.says(1, expired, phrases::backup::CLIENT_EXPIRED)
        })?;

        let store = format!("s3://backups/{kind:?} --credentials-file s3.env");
        let create = format!("{CREATE} --to {store} --key-file k --keep-last 1");
        let first = shell.json(0, &create)?;
        shell.run(
            0,
            "etcdctl put /big/1 small; etcdctl compaction --physical 14; etcdctl put z z",
        )?;
        let second = shell.json(0, &create)?;
        ensure!(
            second["verification_level"] == "data" && second["pruned"][0] == first["id"],
            "{second}"
        );
        shell.run(0, "sed s/open-sesame/wrong/ s3.env >wrong.env")?;
        shell.run(1, &create.replace("s3.env", "wrong.env"))?;
        let drill = shell.json(
            0,
            &format!("etcd-manager backup verify --from {store} --offline-key k --max-age 1h"),
        )?;
        ensure!(drill["restored"]["backup"] == second["id"], "{drill}");
        let scratch = shell.home.path().join(".local/state/etcd-manager/writer-etcd/scratch");
        ensure!(fs::read_dir(scratch)?.count() == 0, "plain text was left behind");

        shell.run(
            0,
            &format!("etcdctl del /app/ --prefix; {UNDO} --from {store} --offline-key k --yes"),
        )?;
        ensure_safety_eq!(shell.run(0, READ)?, expected);
        restore_export(
            &mut cluster,
            &shell,
            &format!("--from {store} --offline-key k"),
            &expected,
        )?;
    }
    Ok(())
}

/// A timer's state directory and backups outlive an upgrade and its rollback.
#[tokio::test]
async fn golden_backups_by_endpoints_restore_and_are_continued_by_either_build() -> Result<()> {
    let released = release::program("etcd-manager")?;
    let cluster = Cluster::start(Kind::Real35, 1, &[]).await?;
    let mut shell = Shell::new(&cluster)?;
    let golden = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/compat/testdata/70d7c81/backups");
    shell.variables.insert("GOLDEN", golden.to_owned());
    shell.variables.insert("RELEASED", released.display().to_string());
    shell.run(0, r#"cp -r "$GOLDEN"/{endpoints*,backup.key} .; chmod 600 backup.key"#)?;
    let checksums = || shell.run(0, "cksum endpoints/*/*-e1-*");
    let before = checksums()?;

    let from = "--from endpoints --offline-key backup.key";
    shell.run(0, &format!("etcd-manager restore --endpoints $URL --prefix second {from} --yes"))?;
    ensure_safety_eq!(shell.run(0, "etcdctl get '' --prefix")?, "second\nvalue\n");

    let create = "backup create --endpoints $URL --to endpoints --state-dir endpoints-state \
        --key-file backup.key --keep-last 1";
    // The golden backups are of another cluster, which only their writer would notice.
    let mut last = shell.json(1, &format!("etcd-manager {create}"))?;
    ensure!(last["starts_epoch"] == true, "{last}");
    // A drill would report the change of cluster as a loss.
    shell.run(0, &format!(r#""$RELEASED" backup export new.db {from} --id {}"#, last["id"]))?;
    for program in [r#""$RELEASED""#, "etcd-manager"] {
        let next = shell.json(0, &format!("{program} {create}"))?;
        ensure!(next["pruned"] == json!([last["id"]]), "{program}: {next}");
        last = next;
    }
    ensure_safety_eq!(checksums()?, before);
    Ok(())
}

/// A job's included files, its accepted loss and its ownership outlive an upgrade and its rollback.
#[tokio::test]
async fn a_golden_job_is_exported_and_continued_by_either_build() -> Result<()> {
    let released = release::program("etcd-manager")?;
    let cluster = Cluster::start(Kind::Real35, 1, &[]).await?;
    let mut shell = Shell::new(&cluster)?;
    let golden = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/compat/testdata/c9e29d8/backups");
    shell.variables.insert("GOLDEN", golden.to_owned());
    shell.variables.insert("RELEASED", released.display().to_string());
    shell.run(0, r#"cp -r "$GOLDEN"/{job,backup.key} .; chmod 600 backup.key"#)?;
    let from = "--from job --offline-key backup.key";
    shell.run(0, &format!("etcd-manager backup verify {from} --max-age 100y"))?;
    shell.run(0, &format!("etcd-manager backup export out.db {from}"))?;
    ensure_safety_eq!(shell.run(0, "cat out.db.files/srv/job/config/token")?, "secret\n");

    let create = "backup create --endpoints $URL --to job --job hourly --state-dir state \
        --key-file backup.key --include out.db.files --keep-last 1";
    // The golden backups are of another cluster.
    let mut last = shell.json(1, &format!("etcdctl put k 0 >&2; etcd-manager {create}"))?;
    ensure!(last["starts_epoch"] == true, "{last}");
    for program in [r#""$RELEASED""#, "etcd-manager"] {
        let next = shell.json(0, &format!("etcdctl put k 1 >&2; {program} {create}"))?;
        ensure!(next["pruned"] == json!([last["id"]]), "{program}: {next}");
        last = next;
    }
    Ok(())
}
