//! `status` and `doctor` by endpoints name real faults, and invent none.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use wire::etcdserverpb::{
    CompactionRequest, LeaseGrantRequest, WatchCreateRequest, WatchRequest,
    watch_request::RequestUnion,
};

use super::{CERTIFICATES, CREATE, FILL, Shell};
use crate::harness::{
    api::Api,
    child::Process,
    cluster::{Cluster, Node, READY},
    flip,
    oracle::{self, Kind},
    phrases,
    ports::Port,
    safety::ensure_safety,
    skip, wait,
};

const KINDS: [Kind; 4] = [Kind::Real34, Kind::Real35, Kind::Real36, Kind::Real37];
const STATUS: &str = "etcd-manager status --endpoints $URL --cluster";
const CHECK: &str = "etcd-manager status --endpoints $URL --cluster --check";
const DOCTOR: &str = "etcd-manager doctor --endpoints $URL --cluster";

/// The subjects of the problems and notes with this code. The cluster's is empty.
fn subjects<'a>(report: &'a Value, code: &str) -> Vec<&'a str> {
    let all = ["problems", "notes"].into_iter().filter_map(|it| report[it].as_array()).flatten();
    all.filter(|it| it["code"] == code)
        .map(|it| it["subject"]["name"].as_str().unwrap_or_default())
        .collect()
}

fn spawn(shell: &Shell, program: &Path, arguments: &str) -> Result<Process> {
    let arguments = Vec::from_iter(arguments.split(' ').map(str::to_owned));
    Process::start(program, &arguments, &[], &shell.home.path().join("spawned.log"))
}

/// Starts etcd's `gateway` or `grpc-proxy` in front of all members. `ADDRESS` stands for its own.
fn proxy(cluster: &Cluster, shell: &Shell, command: &str) -> Result<(Port, Process)> {
    let port = Port::take()?;
    let arguments = format!("{command} --endpoints={} --listen-addr=ADDRESS", cluster.endpoints());
    let arguments = arguments.replace("ADDRESS", &format!("127.0.0.1:{}", port.number()));
    let process = spawn(shell, &oracle::server(cluster.nodes[0].kind)?, &arguments)?;
    let read = format!("ETCDCTL_ENDPOINTS={} etcdctl get x", port.url());
    wait::until_blocking(READY, "the proxy serves", || shell.run(0, &read))?;
    Ok((port, process))
}

/// Restarts each member from its snapshot, as one cluster or each alone.
async fn restore(
    cluster: &mut Cluster,
    shell: &Shell,
    files: [&str; 3],
    is_joint: bool,
) -> Result<()> {
    for (node, file) in cluster.nodes.iter_mut().zip(files) {
        node.kill();
        let tool = if node.kind == Kind::Real34 { "etcdctl" } else { "etcdutl" };
        let flags = ["--name", "--initial-cluster", "--initial-advertise-peer-urls"];
        let flags = flags.map(|it| format!("{it}={}", node.flag(it))).join(" ");
        let (flags, dir) = (if is_joint { flags.as_str() } else { "" }, node.data_dir());
        shell.run(
            0,
            &format!(
                "rm -r {0}; {tool} snapshot restore {file} --data-dir={0} {flags}",
                dir.display()
            ),
        )?;
    }
    for node in &mut cluster.nodes {
        node.start()?;
    }
    cluster.ready().await
}

/// Leaves the snapshots `short` and `full`, and a first member that has lost writes.
async fn diverge(kind: Kind) -> Result<(Cluster, Shell)> {
    let mut cluster = Cluster::start(kind, 3, &[]).await?;
    let shell = Shell::new(&cluster)?;
    shell.run(
        0,
        &format!(
            "etcdctl put a a; etcdctl snapshot save short; {FILL}; etcdctl snapshot save full"
        ),
    )?;
    restore(&mut cluster, &shell, ["short", "full", "full"], true).await?;
    shell.run(0, &format!("ETCDCTL_ENDPOINTS={} etcdctl compact 4", cluster.nodes[1].url()))?;
    shell.run(2, CHECK)?;
    let status = shell.json(0, STATUS)?;
    ensure_safety!(subjects(&status, "member-divergent") == ["m0"], "{status}");
    let backup = shell.json(0, &format!("{CREATE} --to b"))?;
    ensure_safety!(backup["keys"] == 4 && backup["warnings"] != json!([]), "{backup}");
    Ok((cluster, shell))
}

#[tokio::test]
async fn a_diverged_member_is_critical_and_is_not_backed_up() -> Result<()> {
    diverge(Kind::Real35).await.map(drop)
}

/// Two of five members have the same damage, and two good ones are down. After a compaction at
/// revision 0, stock etcd answers with a cached hash that hides the damage.
#[tokio::test]
async fn disputed_data_is_reported_is_not_verified_and_displaces_no_backup() -> Result<()> {
    let mut cluster = Cluster::start(Kind::Real35, 5, &[]).await?;
    let shell = Shell::new(&cluster)?;
    let create = format!("{CREATE} --to b --keep-last 1");
    let padding = "v".repeat(2000);
    shell.run(0, "etcdctl compaction --physical 0")?;
    shell.run(0, &format!("etcdctl put padding {padding}; etcdctl put k {}", flip::GOOD))?;
    let good = shell.json(0, &create)?;
    ensure!(good["verification_level"] == "data", "{good}");

    cluster.nodes[3..].iter_mut().for_each(Node::kill);
    for node in &cluster.nodes[..2] {
        flip::value(&flip::store(node.kind, &node.data_dir()))?;
    }
    wait::until_blocking(READY, "the other three serve", || {
        shell.says(1, CHECK, "3 of 5 voters healthy")
    })?;
    let report = shell.json(1, DOCTOR)?;
    ensure_safety!(subjects(&report, "data-disputed") == [""], "{report}");
    let disputed = shell.json(1, &create)?;
    ensure_safety!(
        disputed["verification_level"].is_null() && disputed["pruned"] == json!([]),
        "{disputed}"
    );
    for backup in [good, disputed] {
        shell.run(0, &format!("ls b/*/{}.json", backup["id"].as_str().context("an ID")?))?;
    }
    Ok(())
}

#[tokio::test]
async fn soak_divergences_and_splits_are_named_in_every_version() -> Result<()> {
    for kind in KINDS {
        let (mut cluster, mut shell) = diverge(kind).await?;
        shell.run(0, &format!("{}; etcdctl snapshot save other", FILL.replace("old", "new")))?;
        restore(&mut cluster, &shell, ["full", "other", "full"], true).await?;
        let report = shell.json(1, DOCTOR)?;
        ensure!(subjects(&report, "member-divergent") == ["m1"], "{kind:?}: {report}");

        restore(&mut cluster, &shell, ["full"; 3], true).await?;
        let stray = &mut cluster.nodes[2];
        stray.kill();
        shell.run(0, &format!("rm -r {}", stray.data_dir().display()))?;
        stray.set_flag("--initial-cluster", &format!("m2={}", stray.peer_url()));
        stray.start()?;
        cluster.ready().await?;
        shell.says(2, CHECK, "SPLIT")?;
        let backup = shell.json(0, &format!("{CREATE} --to c"))?;
        ensure_safety!(backup["keys"] == 4 && backup["warnings"] != json!([]), "{backup}");
        shell
            .run(5, "etcd-manager restore --endpoints $URL --cluster --prefix a --from c --yes")?;

        restore(&mut cluster, &shell, ["full"; 3], false).await?;
        shell.variables.insert("URL", cluster.endpoints());
        shell.says(2, CHECK, "3 separate clusters")?;
        ensure!(subjects(&shell.json(1, DOCTOR)?, "cluster-split") == [""]);
        shell.run(5, &format!("{CREATE} --to d"))?;
    }
    Ok(())
}

#[tokio::test]
async fn soak_a_slow_disk_and_unusual_load_are_named_in_every_version() -> Result<()> {
    skip::unless_root()?;
    let strace = skip::unless_installed("strace")?;
    for kind in KINDS {
        let cluster = Cluster::start(kind, 1, &[]).await?;
        let (shell, mut api) = (Shell::new(&cluster)?, cluster.nodes[0].api()?);
        for _ in 0..100 {
            let mut grants = tokio::task::JoinSet::new();
            for mut leases in std::iter::repeat_n(api.lease.clone(), 100) {
                grants.spawn(async move {
                    leases.lease_grant(LeaseGrantRequest { ttl: 3600, id: 0 }).await
                });
            }
            ensure!(grants.join_all().await.iter().all(Result::is_ok));
        }
        // A long history is no warning yet, because automatic compaction may still be waiting.
        for _ in 0..10_000 {
            api.put("history", "").await?;
        }
        let pid = cluster.nodes[0].process.as_ref().context("it runs")?.pid();
        let delay =
            format!("-f -p {pid} -e trace=fdatasync -e inject=fdatasync:delay_enter=1200000");
        let mut tracer = spawn(&shell, &strace, &delay)?;
        wait::until_blocking(READY, "strace is attached", || {
            tracer.log().find("attached").ok_or("not yet")
        })?;
        shell.run(
            0,
            "etcdctl put a a --command-timeout=30s; etcdctl put a b --command-timeout=30s",
        )?;
        shell.says(1, CHECK, "slow disk")?;
        tracer.kill();
        wait::until_blocking(READY, "the disk is fast again", || shell.run(0, CHECK))?;

        let create = WatchCreateRequest { key: "k".into(), ..Default::default() };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let mut watches =
            api.watch.watch(tokio_stream::iter(vec![request; 10_000])).await?.into_inner();
        for _ in 0..10_000 {
            watches.message().await?;
        }
        shell.run(0, CHECK)?;
        let report = shell.json(0, DOCTOR)?;
        for code in ["many-leases", "many-watchers"] {
            ensure!(subjects(&report, code) == ["m0"], "{kind:?}: {report}");
        }
    }
    Ok(())
}

#[tokio::test]
async fn soak_elections_learners_and_certificates_are_named_in_every_version() -> Result<()> {
    for kind in KINDS {
        let mut cluster = Cluster::prepare(&[kind; 2], &["--peer-client-cert-auth=true"])?;
        let mut shell = Shell::new(&cluster)?;
        shell.run(0, &format!("days=1; {CERTIFICATES}"))?;
        shell.run(0, "cp server.crt peer.crt")?;
        let home = shell.home.path().display().to_string();
        for node in &mut cluster.nodes {
            for flag in ["--listen-peer-urls", "--initial-advertise-peer-urls", "--initial-cluster"]
            {
                node.set_flag(flag, &node.flag(flag).replace("http:", "https:"));
            }
            for flag in ["--listen-client-urls", "--advertise-client-urls"] {
                node.set_flag(flag, &node.url().replace("http:", "https:"));
            }
            for (flag, file) in [
                ("peer-trusted-ca", "ca.crt"),
                ("peer-cert", "peer.crt"),
                ("peer-key", "server.key"),
                ("cert", "server.crt"),
                ("key", "server.key"),
            ] {
                node.set_flag(&format!("--{flag}-file"), &format!("{home}/{file}"));
            }
            node.start()?;
        }
        let urls = cluster.endpoints().replace("http:", "https:");
        let variables = [
            ("URL", urls.as_str()),
            ("ETCDCTL_ENDPOINTS", &urls),
            ("ETCDCTL_CACERT", "ca.crt"),
            ("ETCDCTL_CERT", "client.crt"),
            ("ETCDCTL_KEY", "client.key"),
        ];
        shell.variables.extend(variables.map(|(name, value)| (name, value.to_owned())));
        wait::until_blocking(READY, "both members serve", || shell.run(0, CHECK))?;
        shell.run(
            0,
            "ids=$(etcdctl member list | cut -d, -f1); unset ETCDCTL_ENDPOINTS
            for id in $ids $ids $ids $ids; do etcdctl --endpoints $URL move-leader $id || :; done",
        )?;
        let port = Port::take()?;
        let add = format!("etcdctl member add l --learner --peer-urls={}", port.url());
        wait::until_blocking(READY, "a learner is added", || shell.run(0, &add))?;
        shell.run(
            0,
            "openssl req -new -key server.key -subj /CN=peer | openssl x509 -req -CA ca.crt -CAkey ca.key -days -1 -out peer.crt",
        )?;
        let report = shell.json(1, DOCTOR)?;
        ensure!(!report.to_string().contains("member promote"), "it has never started: {report}");
        for code in [
            "frequent-elections",
            "learner-waiting",
            "client-certificate-expiring",
            "certificate-rejected",
        ] {
            ensure!(!subjects(&report, code).is_empty(), "{kind:?}, {code}: {report}");
        }
    }
    Ok(())
}

#[tokio::test]
async fn soak_the_listeners_of_common_installations_are_understood() -> Result<()> {
    for kind in KINDS {
        let mut cluster = Cluster::prepare(&[kind; 3], &[])?;
        let (shell, ports) = (Shell::new(&cluster)?, Port::take_many(2)?);
        // As in k0s, every advertised URL leads to the local member.
        let local = cluster.nodes[0].url();
        // As in k3s, the client port serves only gRPC. This release of 3.4 lacks the flag.
        if kind != Kind::Real34 {
            cluster.nodes[0].set_flag("--listen-client-http-urls", &ports[0].url());
        }
        cluster.nodes[0].set_flag("--listen-metrics-urls", &ports[1].url());
        for node in &mut cluster.nodes {
            node.set_flag("--advertise-client-urls", &local);
            node.start()?;
        }
        cluster.ready().await?;
        let quota = |command: &str| {
            Ok::<_, anyhow::Error>(shell.json(0, command)?["members"][0]["quota_bytes"].is_u64())
        };
        let status = format!("{STATUS} --metrics-urls {}", ports[1].url());
        ensure!(quota(STATUS)? == (kind != Kind::Real35) && quota(&status)?, "{kind:?}");
        let check = format!("{status} --check");
        wait::until_blocking(READY, "the others are connected", || shell.run(0, &check))?;

        let (port, _proxy) =
            proxy(&cluster, &shell, "grpc-proxy start --advertise-client-url=ADDRESS")?;
        let through = format!("URL={};", port.url());
        shell.says(3, &format!("{through} {CHECK}"), "grpc-proxy")?;
        shell.run(0, &format!("{through} {DOCTOR}; {FILL}"))?;
        shell.run(1, &format!("{through} {CREATE} --to b"))?;
        let backup = shell.json(0, &format!("{through} {CREATE} --to b --allow-unconfirmed"))?;
        ensure_safety!(backup["verification_level"].is_null(), "{backup}");
        shell.run(
            0,
            "etcd-manager backup export e.db --from b | bash -e; test -d default.restored",
        )?;

        cluster.nodes[2].stop()?;
        wait::until_blocking(READY, "the stopped member is noticed", || {
            shell.says(1, &check, "m2:")
        })?;
        cluster.nodes[1].kill();
        wait::until_blocking(READY, "the last member is cut off", || {
            shell.says(2, &check, &phrases::health::leaderless(0))
        })?;
    }
    Ok(())
}

#[tokio::test]
async fn soak_a_failed_link_and_a_lost_quorum_are_named_with_authentication_on() -> Result<()> {
    for kind in [Kind::Real35, Kind::Real37] {
        let mut cluster = Cluster::start(kind, 3, &[]).await?;
        let (mut shell, ports) = (Shell::new(&cluster)?, Port::take_many(2)?);
        let leader = cluster.leader().await?;
        shell.variables.insert("URL", cluster.nodes[leader].url());
        let followers = Vec::from_iter((0..3).filter(|it| *it != leader));
        // Both still connect to the leader, but neither can connect to the other.
        for (at, port) in followers.iter().zip(&ports) {
            let node = &mut cluster.nodes[*at];
            node.kill();
            node.set_flag("--listen-peer-urls", &port.url());
            node.start()?;
            cluster.ready().await?;
        }
        shell.run(
            0,
            "etcdctl user add root:secret; etcdctl user grant-role root root; etcdctl auth enable",
        )?;
        shell.variables.insert("ETCDCTL_USER", "root:secret".to_owned());
        let names = Vec::from_iter(followers.iter().map(|it| format!("m{it}")));
        let text = phrases::health::unlinked(names.join(" and "));
        wait::until_blocking(READY, "the link is reported", || shell.says(1, CHECK, &text))?;
        let report = shell.json(1, DOCTOR)?;
        ensure!(
            subjects(&report, "link-down") == [""]
                && subjects(&report, "peer-port-closed") == names,
            "{report}"
        );

        for at in followers {
            cluster.nodes[at].kill();
        }
        wait::until_blocking(READY, "the quorum is missed", || shell.says(2, CHECK, "no leader"))?;
        ensure!(subjects(&shell.json(1, DOCTOR)?, "quorum-unknown") == [""]);
    }
    Ok(())
}

/// Writes without a pause, and compacts every 500 revisions.
async fn write_and_compact(mut api: Api) -> Result<()> {
    for number in (0..100).cycle() {
        let revision = api.put(&format!("k{number}"), "value").await?;
        if revision % 500 == 0 {
            api.kv.compact(CompactionRequest { revision, physical: false }).await?;
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn soak_a_busy_cluster_gets_no_false_warning_in_200_checks() -> Result<()> {
    for kind in KINDS {
        let cluster = Cluster::start(kind, 3, &["--election-timeout=5000"]).await?;
        let shell = Shell::new(&cluster)?;
        let by_connection = proxy(&cluster, &shell, "gateway start")?;
        let by_call = proxy(&cluster, &shell, "grpc-proxy start --advertise-client-url=")?;
        let [one, other] = [&by_connection, &by_call].map(|it| it.0.url());
        let routes =
            [format!("{one},{other},{}", cluster.endpoints()), cluster.nodes[0].url(), one, other];
        let mut writers = tokio::task::JoinSet::new();
        for node in cluster.nodes.iter().cycle().take(9) {
            writers.spawn(write_and_compact(node.api()?));
        }
        for urls in routes {
            shell.run(0, &format!("URL={urls}; {DOCTOR} --output json >report & for _ in {{1..50}}; do {CHECK}; done; wait $!"))?;
            let report: Value = serde_json::from_str(&shell.run(0, "cat report")?)?;
            let mut problems = report["problems"].as_array().context("problems")?.iter();
            ensure!(
                problems
                    .all(|it| it["code"] == "authentication-off" || it["code"] == "version-fault"),
                "{report}"
            );
        }
        let (status, ended) = (shell.json(0, STATUS)?, writers.try_join_next());
        ensure!(
            ended.is_none() && status["members"][0]["compact_revision"].as_u64() > Some(500),
            "{ended:?}: {status}"
        );
    }
    Ok(())
}
