//! Compares flags with stock etcd: all are recognised, and invalid values fail in the same way.
//! Also tests the effect of some flags.

use std::{fs, time::Duration};

use anyhow::{Context, Result, ensure};
use tonic::transport::Endpoint;
use wire::healthpb::{
    HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient,
};

use crate::harness::{
    child::Process,
    cluster::{Cluster, READY},
    ctl, http,
    oracle::{self, Kind, Version},
    ports::Port,
    safety::ensure_safety_eq,
    wait,
};

/// Runs a server until it exits. Returns its exit status and output.
fn run_to_end(kind: Kind, arguments: &[String]) -> Result<(Option<i32>, String)> {
    let dir = tempfile::tempdir()?;
    let log = dir.path().join("log");
    let mut process = Process::start(&oracle::server(kind)?, arguments, &[], &log)?;
    let status = process.wait(Duration::from_secs(20))?;
    Ok((status.code(), process.log()))
}

fn flags_in(help: &str) -> Vec<&str> {
    let lines = help.lines().map(str::trim_start);
    let words = lines.filter_map(|line| line.strip_prefix("--")?.split([' ', '=', ')']).next());
    words.filter(|word| !word.is_empty()).collect()
}

#[test]
fn help_lists_every_stock_flag() -> Result<()> {
    let (_, ours) = run_to_end(Kind::Ours, &["--help".to_owned()])?;
    let ours = ours.replace("; also --", "\n--");
    let ours = flags_in(&ours);
    for kind in [Kind::Real34, Kind::Real35, Kind::Real36, Kind::Real37] {
        let (_, help) = run_to_end(kind, &["--help".to_owned()])?;
        let theirs = flags_in(&help);
        ensure!(theirs.len() > 60, "{kind:?}: {help}");
        // 3.4's logging flags, which 3.5 removed, and an experimental flag that 3.5 renamed.
        let gone = [
            "debug",
            "log-package-levels",
            "log-output",
            "experimental-backend-bbolt-freelist-type",
        ];
        for flag in theirs.into_iter().filter(|flag| !gone.contains(flag)) {
            ensure!(ours.contains(&flag), "{kind:?} has --{flag}");
        }
    }
    Ok(())
}

#[test]
fn invalid_values_exit_with_the_same_status_as_stock_etcd() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut wrong = Vec::new();
    for flags in [
        &["--snapshot-count=many"][..],
        &["--pre-vote=perhaps"],
        &["--auto-compaction-mode=sometimes"],
        &["--auto-compaction-retention=soon"],
        &["--quota-backend-bytes=2GB"],
        &["--max-request-bytes=-1"],
        &["--initial-cluster-state=old"],
        &["--listen-peer-urls=127.0.0.1:1"],
        &[
            "--listen-client-urls=http://etcd.example:1",
            "--advertise-client-urls=http://127.0.0.1:1",
        ],
        &["--logger=capnslog"],
        &["--log-outputs=default,stdout"],
        &["--enable-log-rotation"],
        &["--enable-log-rotation", "--log-outputs=FOLDER/log", "--log-rotation-config-json={"],
        &["--cipher-suites=NONE", "--cert-file=/nowhere", "--key-file=/nowhere"],
        &["--auth-token=magic"],
        &["--grpc-keepalive-timeout=long"],
        &["--cors=://"],
        &["--unknown"],
        &["--config-file=/nowhere"],
    ] {
        let data = format!("--data-dir={}/data", dir.path().display());
        let arguments: Vec<String> = flags
            .iter()
            .map(|flag| flag.replace("FOLDER", &dir.path().display().to_string()))
            .chain([data])
            .collect();
        let (theirs, words) = run_to_end(Kind::Real35, &arguments)?;
        ensure!(theirs.is_some_and(|code| code != 0), "{flags:?}: {words}");
        let (ours, said) = run_to_end(Kind::Ours, &arguments)?;
        if ours != theirs {
            wrong.push(format!(
                "{flags:?}: {ours:?}, not {theirs:?}: {said}\nthe real one: {words}"
            ));
        }
    }
    ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
    Ok(())
}

#[tokio::test]
async fn http_may_have_ports_of_its_own() -> Result<()> {
    let apart = Port::take()?;
    let flag = format!("--listen-client-http-urls={}", apart.url());
    let mut cluster = Cluster::prepare(&[Kind::Ours], &[&flag])?;
    cluster.nodes[0].start()?;
    let mut api = cluster.nodes[0].api()?;
    wait::until(READY, "gRPC is served", || {
        let mut api = api.clone();
        async move { api.put("a", "1").await }
    })
    .await?;
    assert_eq!(http::request("GET", &cluster.nodes[0].url(), "/health")?.code, 404);
    assert_eq!(http::request("GET", &apart.url(), "/health")?.code, 200);
    let body = "X: y\r\nContent-Length: 14\r\n\r\n{\"key\":\"YQ==\"}";
    let got = http::request_with("POST", &apart.url(), "/v3/kv/range", body)?;
    ensure!(got.body.contains("\"value\":\"MQ==\""), "{}", got.body);
    let mut wrong = crate::harness::api::Api::lazy(&apart.url())?;
    ensure!(wrong.put("a", "2").await.is_err(), "gRPC on the port of HTTP");
    ensure_safety_eq!(api.get("a").await?.kvs[0].value.as_ref(), b"1");
    Ok(())
}

#[tokio::test]
async fn health_service_reports_not_serving_during_defragmentation() -> Result<()> {
    let flag = "--experimental-stop-grpc-service-on-defrag";
    let cluster = Cluster::start(Kind::Ours, 1, &[flag]).await?;
    let channel = Endpoint::from_shared(cluster.nodes[0].url())?.connect().await?;
    let mut health = HealthClient::new(channel);
    let watch = health.watch(HealthCheckRequest::default()).await?;
    let mut watch = watch.into_inner();
    let first = watch.message().await?.context("a status")?;
    assert_eq!(first.status(), ServingStatus::Serving);
    // A status change that is reverted before it is sent is not reported.
    let reported = async {
        let paused = watch.message().await?.context("a status")?;
        assert_eq!(paused.status(), ServingStatus::NotServing);
        let after = watch.message().await?.context("a status")?;
        assert_eq!(after.status(), ServingStatus::Serving);
        anyhow::Ok(())
    };
    let mut api = cluster.nodes[0].api()?;
    let defragment = async {
        loop {
            api.maintenance.defragment(wire::etcdserverpb::DefragmentRequest {}).await?;
        }
    };
    tokio::time::timeout(READY, async {
        tokio::select! {
            reported = reported => reported,
            failed = defragment => failed,
        }
    })
    .await?
}

#[tokio::test]
async fn memory_is_locked_or_the_member_does_not_start() -> Result<()> {
    let mut cluster = Cluster::prepare(&[Kind::Ours], &["--experimental-memory-mlock"])?;
    cluster.nodes[0].start()?;
    let process = cluster.nodes[0].process.as_mut().context("it was started")?;
    let pid = process.pid();
    wait::until_blocking(READY, "the node runs or has exited", || {
        if process.log().contains("ready to serve client requests") || !process.is_alive() {
            return Ok(());
        }
        Err("neither")
    })?;
    if process.is_alive() {
        let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
        let locked = status.lines().find_map(|line| line.strip_prefix("VmLck:"));
        let kib: u64 = locked.context("VmLck")?.trim().trim_end_matches(" kB").parse()?;
        ensure!(kib > 1024, "{status}");
    } else {
        assert_eq!(process.wait(READY)?.code(), Some(1));
        ensure!(process.log().contains("cannot lock memory"), "{}", process.log_tail());
    }
    Ok(())
}

#[tokio::test]
async fn the_log_is_rotated_while_the_member_runs() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let path = dir.path().join("etcd.log");
    let flags = [
        format!("--log-outputs=stderr,{}", path.display()),
        "--enable-log-rotation".to_owned(),
        "--log-rotation-config-json={\"maxsize\":1,\"maxbackups\":1,\"compress\":true}".to_owned(),
        "--log-level=debug".to_owned(),
    ];
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    // A nearly full file from an earlier run.
    fs::File::create(&path)?.set_len(1024 * 1024 - 300)?;
    let _cluster = Cluster::start(Kind::Ours, 1, &flags).await?;
    wait::until(READY, "one file is put aside and compressed", async || {
        let names: Vec<String> = fs::read_dir(dir.path())?
            .map(|item| Ok(item?.file_name().display().to_string()))
            .collect::<Result<_>>()?;
        ensure!(
            names.len() == 2 && names.iter().any(|name| name.ends_with(".log.gz")),
            "{names:?}"
        );
        Ok(())
    })
    .await?;
    let log = wait::until(READY, "the member continues in a new file", async || {
        let log = fs::read_to_string(&path)?;
        ensure!(log.contains("ready to serve client requests"), "{log}");
        Ok(log)
    })
    .await?;
    ensure!(log.lines().all(|line| line.starts_with('{')), "{log}");
    Ok(())
}

/// The socket is in addition to TCP, which a member always needs for its peers.
#[tokio::test]
async fn unix_socket_works_as_in_stock_etcd() -> Result<()> {
    let mut said = Vec::new();
    for kind in [Kind::Ours, Kind::Real35] {
        let mut cluster = Cluster::prepare(&[kind], &[])?;
        let node = &mut cluster.nodes[0];
        // Stock etcd advertises only addresses of the form host:port, which name a file in its working directory.
        let port = node.peer_url().rsplit(':').next().context("a port")?.to_owned();
        let name = format!("etcd-it-{}:{port}", std::process::id());
        let socket = match kind {
            Kind::Ours => node.root().join("etcd.sock"),
            _ => std::env::current_dir()?.join(&name),
        };
        let url = match kind {
            Kind::Ours => format!("unix://{}", socket.display()),
            _ => format!("unix://{name}"),
        };
        let both = format!("{},{url}", node.url());
        node.set_flag("--listen-client-urls", &both);
        node.set_flag("--advertise-client-urls", &both);
        // A stale socket file must not prevent startup.
        drop(std::os::unix::net::UnixListener::bind(&socket)?);
        node.start()?;
        let tcp = node.url();
        wait::until_blocking(READY, "the node serves", || {
            ctl::ok(Version::V35, &tcp, &["put", "k", "v"]).map(drop)
        })?;
        for version in Version::ALL {
            let mut all = Vec::new();
            for call in [&["get", "k"][..], &["put", "l", "w", "--prev-kv"], &["del", "l"]] {
                all.push(ctl::ok(version, &url, call)?);
            }
            said.push((kind == Kind::Ours, all));
        }
        let listed = ctl::ok(Version::V35, &tcp, &["member", "list"])?;
        ensure!(listed.contains(&url), "{kind:?} {listed}");
        cluster.nodes[0].stop()?;
        ensure!(!socket.exists(), "{kind:?}");
    }
    let (ours, real): (Vec<_>, Vec<_>) = said.into_iter().partition(|(is_ours, _)| *is_ours);
    assert!(ours.iter().map(|it| &it.1).eq(real.iter().map(|it| &it.1)), "{ours:?} {real:?}");
    Ok(())
}

/// The file has a byte order mark, `no` as a boolean, a duplicate key, an empty list item, and a
/// host name that resolves to the peer address.
#[tokio::test]
async fn untidy_config_file_starts_a_member_that_logs_the_readiness_lines() -> Result<()> {
    for kind in [Kind::Ours, Kind::Real35, Kind::Real34] {
        let mut cluster = Cluster::prepare(&[kind], &[])?;
        let node = &mut cluster.nodes[0];
        let (client, peer, file) = (node.url(), node.peer_url(), node.root().join("etcd.yml"));
        let text = format!(
            "\u{feff}name: first\r\nname: last\r\nlogger: zap\nEnable-Pprof: no\nsnapshot-count: 10_000\nenable-grpc-gateway: True\n\
             data-dir: {}\nlisten-client-urls: {client}\nadvertise-client-urls: {client}\nlisten-peer-urls: {peer}\n\
             initial-advertise-peer-urls: {peer}\ninitial-cluster: last={},\n",
            node.data_dir().display(),
            // Stock etcd resolves every host name except `localhost`.
            if kind == Kind::Ours { peer.replace("127.0.0.1", "localhost") } else { peer.clone() },
        );
        disk::replace(&disk::RealDisk, &file, text.as_bytes())?;
        node.set_flag("--config-file", &file.display().to_string());
        node.start()?;
        for words in [
            "enabled capabilities for version",
            "published local member",
            "ready to serve client requests",
        ] {
            wait::until_blocking(READY, words, || {
                let log = fs::read_to_string(node.root().join("m0.log"))?;
                // 3.4 prints the last message only with its older logger.
                ensure!(
                    log.contains(words) || kind == Kind::Real34 && words.starts_with("ready"),
                    "{kind:?}: {log}"
                );
                Ok(())
            })?;
        }
        assert_eq!(node.api()?.members().await?[0].name, "last");
    }
    Ok(())
}
