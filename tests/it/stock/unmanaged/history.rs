//! `history` and `restore --revision` by endpoints, without any backup.

use std::{
    io::{self, Read as _, Write as _},
    net::{Shutdown, TcpListener, TcpStream},
    sync::mpsc,
    thread,
};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use wire::etcdserverpb::{CompactionRequest, DeleteRangeRequest};

use super::{FILL, READ, Shell, UNDO};
use crate::harness::{
    cluster::{Cluster, READY},
    note,
    oracle::Kind,
    phrases,
    safety::ensure_safety_eq,
    soak,
};

const HISTORY: &str = "etcd-manager history --endpoints $URL";
const LOGIN: &str = "--user root --password-file 'my password'";
/// A key that needs both escaping and quoting, as bash and as this program write it.
const ODD: [&str; 2] = [r"$'-it\'s $(x) \e\xff'", r"-it's\x20$(x)\x20\x1b\xff"];
const STOCK: [Kind; 4] = [Kind::Real34, Kind::Real35, Kind::Real36, Kind::Real37];

fn lines(output: &str, kind: &str) -> Vec<Value> {
    let all = output.lines().flat_map(serde_json::from_str::<Value>);
    all.filter(|it| it["kind"] == kind).collect()
}

fn column(rows: &[Value], name: &str) -> Value {
    rows.iter().map(|it| it[name].clone()).collect()
}

/// Runs the first command in a text report, as a user who pastes it.
fn paste(shell: &Shell, report: &str) -> Result<String> {
    let command = report.lines().find(|it| it.starts_with("    etcd-manager "));
    shell.run(0, &format!("{} --yes", command.context(report.to_owned())?))
}

async fn mistakes_are_found_and_undone(kind: Kind) -> Result<()> {
    let cluster = Cluster::start(kind, 1, &["--bcrypt-cost=4"]).await?;
    let shell = Shell::new(&cluster)?;
    // Only `etcdctl` gets the login from the environment.
    let root = |script: &str| shell.run(0, &format!("export ETCDCTL_USER=root:secret; {script}"));
    let history = |options: &str| shell.run(0, &format!("{HISTORY} {LOGIN} {options}"));
    shell.run(0, &format!("{FILL}; etcdctl user add root:secret; etcdctl user add app:secret"))?;
    shell.run(0, "etcdctl auth enable; echo secret >'my password'")?;
    for login in ["", "app:secret"] {
        let denied = format!("ETCDCTL_USER={login} {HISTORY} /app/a --values");
        ensure!(!shell.says(1, &denied, "role `root`")?.contains("old-a"));
    }

    let expected = root(READ)?;
    root("etcdctl del /app/ --prefix; etcdctl put /other x")?;
    let listed = history("--prefix /app/ --output json")?;
    assert_eq!(column(&lines(&listed, "revision"), "deletes"), json!([0, 0, 0, 3]));
    paste(&shell, &history("--prefix /app/")?)?;
    ensure_safety_eq!(root(READ)?, expected);

    // Revisions 8 and 9. The compaction keeps the version of revision 8.
    let [key, escaped] = ODD;
    root(&format!("etcdctl put -- {key} $'good\\e'; etcdctl put /other y; etcdctl compact 9"))?;
    root(&format!("etcdctl put -- {key}2 x; etcdctl put -- {key} bad; etcdctl put -- {key}2 y"))?;
    let odd = format!("-- {}", base::shell::quote(escaped));
    let listed = history(&format!("--values --output json {odd}"))?;
    assert_eq!(lines(&listed, "range")[0]["oldest_revision"], 9);
    assert_eq!(column(&lines(&listed, "version"), "value"), json!([r"good\x1b", "bad"]));
    let report = history(&odd)?;
    ensure!(!report.contains("good") && !report.contains('\x1b'), "{report}");
    paste(&shell, &report)?;
    ensure_safety_eq!(root(&format!("etcdctl get --print-value-only -- {key}"))?, "good\x1b\n");
    ensure_safety_eq!(root(&format!("etcdctl get --print-value-only -- {key}2"))?, "y\n");

    root("etcdctl del /app/ --prefix")?;
    let oldest = phrases::restore::oldest_readable(9);
    shell.says(2, &format!("{HISTORY} {LOGIN} --prefix '' --since 8"), &oldest)?;
    shell.says(2, &format!("{UNDO} {LOGIN} --revision 8 --yes"), &oldest)?;
    for revision in [0, 99] {
        shell.run(2, &format!("{UNDO} {LOGIN} --prefix /other --revision {revision} --yes"))?;
    }
    ensure_safety_eq!(root(READ)?, "");
    let overlapping = format!("{UNDO} --prefix /other --prefix /app/a {LOGIN} --revision 9 --yes");
    let plan = lines(&shell.run(0, &format!("{overlapping} --output json"))?, "plan").remove(0);
    assert_eq!(json!([plan["source"], plan["unchanged"]["count"]]), json!(["cluster", 1]));
    ensure_safety_eq!(root(READ)?, expected);
    Ok(())
}

#[tokio::test]
async fn mistakes_are_undone_without_a_backup() -> Result<()> {
    mistakes_are_found_and_undone(Kind::Real34).await
}

#[tokio::test]
async fn soak_mistakes_are_undone_without_a_backup_on_later_releases() -> Result<()> {
    for kind in STOCK.into_iter().skip(1) {
        mistakes_are_found_and_undone(kind).await.with_context(|| format!("{kind:?}"))?;
    }
    Ok(())
}

/// Relays one connection. After 100 kB of responses, it reports that and waits for `resume`.
fn relay(
    listener: &TcpListener,
    server: &str,
    reached: &mpsc::Sender<()>,
    resume: &mpsc::Receiver<()>,
) -> Result<()> {
    let (mut client, mut server) = (listener.accept()?.0, TcpStream::connect(server)?);
    let (mut requests, mut sink) = (client.try_clone()?, server.try_clone()?);
    thread::spawn(move || {
        drop(io::copy(&mut requests, &mut sink));
        sink.shutdown(Shutdown::Both)
    });
    io::copy(&mut (&server).take(100_000), &mut client)?;
    reached.send(())?;
    resume.recv_timeout(READY)?;
    io::copy(&mut server, &mut client)?;
    Ok(client.flush()?)
}

/// Runs a command, and compacts the whole history in the middle of its read. Returns its output, which ends with its exit status.
async fn with_compaction(cluster: &Cluster, command: &str) -> Result<String> {
    let (listener, mut shell) = (TcpListener::bind("127.0.0.1:0")?, Shell::new(cluster)?);
    shell.variables.insert("URL", format!("http://{}", listener.local_addr()?));
    let server = cluster.nodes[0].url().replace("http://", "");
    let ((reached, is_reached), (resume, is_resumed)) = (mpsc::channel(), mpsc::channel());
    thread::spawn(move || relay(&listener, &server, &reached, &is_resumed));
    let script = format!("set +e; timeout 100 {command} --output json 2>&1; echo -n $?");
    let running = thread::spawn(move || shell.run(0, &script));
    is_reached.recv_timeout(READY)?;
    let mut api = cluster.nodes[0].api()?;
    let revision = api.put("/other", "x").await?;
    api.kv.compact(CompactionRequest { revision, physical: true }).await?;
    resume.send(())?;
    running.join().ok().context("the command's thread")?
}

async fn a_compaction_overtakes_the_read(kind: Kind) -> Result<()> {
    let cluster = Cluster::start(kind, 1, &[]).await?;
    let (mut api, count) = (cluster.nodes[0].api()?, soak::rounds(300, 8000));
    let mut lose_keys = async || {
        for number in 0..count {
            api.put(&format!("/app/{number}"), &"v".repeat(2000)).await?;
        }
        let all =
            DeleteRangeRequest { key: "/app/".into(), range_end: "/app0".into(), prev_kv: false };
        anyhow::Ok(
            api.kv.delete_range(all).await?.into_inner().header.context("a header")?.revision,
        )
    };
    let deletion = lose_keys().await?;
    let said =
        with_compaction(&cluster, &format!("{UNDO} --yes --revision {}", deletion - 1)).await?;
    let oldest = phrases::restore::oldest_readable(deletion + 1);
    ensure!(said.ends_with("\n2") && said.contains(&oldest), "{said}");
    ensure_safety_eq!(cluster.nodes[0].api()?.get("/app/0").await?.count, 0);

    // The member may have read all events before the compaction. No command can work in either case.
    lose_keys().await?;
    let said = with_compaction(&cluster, &format!("{HISTORY} --prefix /app/ --all")).await?;
    let (listed, commands) =
        (lines(&said, "revision").len(), column(&lines(&said, "deletion"), "command"));
    note(&format!("{kind:?} listed {listed} of {} revisions", count + 1));
    if said.ends_with("\n0") {
        assert_eq!((listed, commands), (count + 1, json!([null])));
    } else {
        ensure!(
            said.ends_with("\n2") && said.contains(phrases::restore::COMPACTED_MEANWHILE),
            "{said}"
        );
        assert_eq!(commands, json!([]));
    }
    Ok(())
}

#[tokio::test]
async fn soak_a_compaction_during_the_read_changes_nothing_and_hides_no_revision() -> Result<()> {
    for kind in STOCK.into_iter().chain([Kind::Ours]) {
        a_compaction_overtakes_the_read(kind).await.with_context(|| format!("{kind:?}"))?;
    }
    Ok(())
}

#[tokio::test]
async fn soak_only_the_last_revisions_of_stock_etcd_are_read_by_default() -> Result<()> {
    let cluster = Cluster::start(Kind::Real35, 1, &[]).await?;
    let mut writers = tokio::task::JoinSet::new();
    for _ in 0..50 {
        let mut api = cluster.nodes[0].api()?;
        writers.spawn(async move {
            for _ in 0..1001 {
                api.put("k", "v").await?;
            }
            anyhow::Ok(())
        });
    }
    writers.join_all().await.into_iter().collect::<Result<()>>()?;
    let shell = Shell::new(&cluster)?;
    for (since, first, omitted) in [("", 51, 49_981), ("--since 1", 1, 50_030)] {
        let listed = shell.run(0, &format!("{HISTORY} k {since} --output json"))?;
        assert_eq!(lines(&listed, "range")[0]["since"]["revision"], first);
        assert_eq!(lines(&listed, "omitted")[0]["revisions"], omitted);
        assert_eq!(lines(&listed, "note").len(), usize::from(since.is_empty()));
    }
    Ok(())
}
