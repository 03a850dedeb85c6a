//! The in-tree etcdctl after signals, lost members and wrong flags: it must not report success, and
//! must leave no partial files.

use anyhow::Result;

use super::{Shell, program};
use crate::harness::{
    cluster::Cluster,
    oracle::{self, Kind, Version},
    ports::Port,
};

#[test]
fn unix_sockets_use_tls_as_upstream_does() -> Result<()> {
    let identity = rcgen::generate_simple_self_signed(["localhost".to_owned()])?;
    let shell = Shell::new(&program(), "unixs://localhost:1")?
        .with("ETCD", oracle::tool(Version::V37, "etcd")?)
        .with("UPSTREAM", oracle::tool(Version::V37, "etcdctl")?)
        .with("CERTIFICATE", identity.cert.pem())
        .with("KEY", identity.signing_key.serialize_pem());
    shell.check(
        r#"echo "$CERTIFICATE" >c; echo "$KEY" >k; peer=unix://localhost:2
        $ETCD --listen-client-urls $ETCDCTL_ENDPOINTS,unixs://other:1 --advertise-client-urls $ETCDCTL_ENDPOINTS \
            --listen-peer-urls $peer --initial-advertise-peer-urls $peer --initial-cluster default=$peer \
            --cert-file c --key-file k --trusted-ca-file c --client-cert-auth >log 2>&1 &
        flags='--cacert c --cert c --key k'
        etcdctl $flags get k --command-timeout 60s
        for client in etcdctl $UPSTREAM; do
            for endpoint in unixs://localhost:1 unixs://$PWD/localhost:1 unix:localhost:1; do
                ETCDCTL_ENDPOINTS=$endpoint $client $flags put k v
            done
            ETCDCTL_ENDPOINTS=unixs://other:1 status 1 $client $flags get k --command-timeout 1s
        done
        etcdctl --cacert c watch k 2>errors & await errors 'cannot watch'"#,
    )
}

#[tokio::test]
async fn interrupted_and_unreachable_commands_fail() -> Result<()> {
    let (cluster, closed) = (Cluster::start(Kind::Ours, 1, &[]).await?, Port::take()?);
    let shell = Shell::new(&program(), &cluster.endpoints())?.with("CLOSED", closed.url());
    shell.check(
        r#"count() { etcdctl get '' --prefix --count-only -w fields | awk '/Count/ { print $3 }'; }
        etcdctl check perf >report & until [ "$(count)" != 0 ]; do sleep 0.05; done
        kill $!; status 1 wait $!; [ ! -s report ]; [ "$(count)" = 0 ]

        ETCDCTL_ENDPOINTS=$CLOSED status 2 etcdctl lease keep-alive 7b --command-timeout 2s >report 2>errors
        [ ! -s report ]; grep '^Error: .*refused' errors
        etcdctl lease keep-alive 7b | grep 'expired or revoked'

        mkfifo pipe; status 5 etcdctl snapshot save pipe; [ -p pipe ]
        touch s.db.abc123.part; etcdctl snapshot save s.db; [ "$(echo s.db*)" = s.db ]"#,
    )
}

#[test]
fn an_interrupted_snapshot_status_removes_its_image() -> Result<()> {
    Shell::new(&program(), "unix:unused")?.check(
        r#"mkdir bin data temporary; cp "$(command -v etcdctl)" bin
        printf '#!/bin/sh\necho started >"$5"; echo started >state; exec sleep 80\n' >bin/etcd-node; chmod +x bin/etcd-node
        TMPDIR=temporary bin/etcdctl snapshot status data & await state started
        [ -s temporary/.*/image ]; kill $!; status 1 wait $!; rmdir temporary"#,
    )
}

#[tokio::test]
async fn a_failed_mirror_names_the_revision_to_resume_at() -> Result<()> {
    let source = Cluster::start(Kind::Ours, 1, &[]).await?;
    let copy = Cluster::start(Kind::Ours, 1, &["--max-txn-ops=1"]).await?;
    Shell::new(&program(), &source.endpoints())?.with("COPY", copy.endpoints()).check(
        r#"mirrored() { until [ "$(ETCDCTL_ENDPOINTS=$COPY etcdctl get '' --prefix | xargs)" = "$1" ]; do sleep 0.05; done; }
        etcdctl put a 1; etcdctl put b 2; etcdctl make-mirror "$COPY" 2>errors & mirrored 'a 1 b 2'
        etcdctl del '' --prefix; status 1 wait $!; grep -F "$COPY" errors; etcdctl put c 3
        etcdctl make-mirror "$COPY" --max-txn-ops 1 $(grep -o -e '--rev [0-9]*' errors) & mirrored 'c 3'"#,
    )
}

#[tokio::test]
async fn v2_commands_handle_signals_failed_backups_and_a_frozen_member() -> Result<()> {
    let cluster = Cluster::start(Kind::Real33, 3, &[]).await?;
    let processes = cluster.nodes.iter().filter_map(|node| node.process.as_ref());
    let pids: Vec<String> = processes.map(|process| process.pid().to_string()).collect();
    let shell = Shell::new(&program(), &cluster.endpoints())?
        .with("ETCDCTL_API", "2")
        .with("DATA", cluster.nodes[0].data_dir())
        .with("PIDS", pids.join(" "));
    shell.check(
        r#"etcdctl --debug watch /w 2>log & await log wait=true; kill $!; status 143 wait $!

        touch file; status 1 etcdctl backup --data-dir "$DATA" --backup-dir b --backup-wal-dir file/wal
        [ -z "$(ls -A b)" ]; etcdctl backup --data-dir "$DATA" --backup-dir b 2>errors
        grep '^Warning: .*--with-v3' errors; [ "$(ls -A b)" = member ]

        urls=(${ETCDCTL_ENDPOINTS//,/ }) pids=($PIDS)
        first=$(etcdctl member list | sed -n '1s/.* name=m\([0-9]\) .*/\1/p'); live=${urls[(first + 1) % 3]}
        kill -STOP ${pids[first]}
        for _ in $(seq 8); do ! etcdctl --endpoints $live set /k v >written || break; done
        kill -CONT ${pids[first]}; grep -x v written"#,
    )
}
