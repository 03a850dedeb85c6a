//! The in-tree etcdctl with several members, failures, TLS, data directories and the manager.

use anyhow::{Result, anyhow, ensure};

use super::{Shell, program};
use crate::harness::{
    cluster::Cluster,
    manager::Managed,
    oracle::{self, Kind, Version},
    ports::Port,
};

#[tokio::test]
async fn snapshots_and_data_directories_are_restored_for_both_servers() -> Result<()> {
    for (kind, target) in [(Kind::Ours, ""), (Kind::Real37, "--for-etcd 3.7")] {
        let mut cluster = Cluster::start(kind, 1, &[]).await?;
        let shell = Shell::new(&program(), &cluster.endpoints())?
            .with("UPSTREAM", oracle::tool(Version::V35, "etcdctl")?)
            .with("DATA", cluster.nodes[0].data_dir())
            .with("PEER", cluster.nodes[0].peer_url())
            .with("TARGET", target);
        shell.check(
            r#"etcdctl put saved 1; etcdctl snapshot save s.db; etcdctl put later 2
            for w in simple json fields; do
                etcdctl snapshot status s.db -w $w >mine; $UPSTREAM snapshot status s.db -w $w | cmp - mine
            done
            head -c 5000 s.db >cut.db
            for command in status restore; do status 1 etcdctl snapshot $command cut.db; done
            status 1 etcdctl snapshot status "$DATA/member/snap/db""#,
        )?;
        cluster.nodes[0].stop()?;
        shell.check(
            r#"etcdctl snapshot status "$DATA" -w json | grep '"revision":3,'
            etcdctl snapshot status "$DATA/member/snap/db" -w json | grep '"revision":3,'
            restore="etcdctl snapshot restore --name m0 --initial-cluster m0=$PEER --initial-advertise-peer-urls $PEER $TARGET"
            status 1 $restore s.db --data-dir "$DATA"
            status 128 $restore s.db --bump-revision 5
            $restore "$DATA" --data-dir copy; etcdctl snapshot status copy -w json | grep '"revision":3,'
            mv "$DATA" old; $restore s.db --data-dir "$DATA" --bump-revision 100 --mark-compacted"#,
        )?;
        cluster.nodes[0].start()?;
        cluster.ready().await?;
        shell.check(
            r#"[ "$(etcdctl get '' --prefix | xargs)" = 'saved 1' ]; etcdctl get saved -w json | grep '"revision":102,'"#,
        )?;
    }
    Ok(())
}

#[tokio::test]
async fn stock_etcd_starts_from_a_v2_backup() -> Result<()> {
    // With the lower count, the log before the snapshot is not needed.
    for (kind, count) in
        [(Kind::Real33, "--snapshot-count=8"), (Kind::Real34, "--snapshot-count=1000")]
    {
        let mut cluster = Cluster::start(kind, 1, &["--enable-v2", count]).await?;
        let shell =
            Shell::new(&program(), &cluster.endpoints())?.with("DATA", cluster.nodes[0].data_dir());
        shell.check(
            r#"for i in $(seq 12); do ETCDCTL_API=2 etcdctl set /k/$i $i; done; etcdctl put three 3
            export ETCDCTL_API=2; etcdctl member list >old
            etcdctl backup --data-dir "$DATA" --backup-dir only-v2
            status 1 etcdctl backup --data-dir "$DATA" --backup-dir only-v2
            status 1 etcdctl backup --data-dir "$DATA" --backup-dir both --with-v3; [ ! -e both ]"#,
        )?;
        cluster.nodes[0].stop()?;
        shell.check(
            r#"ETCDCTL_API=2 etcdctl backup --data-dir "$DATA" --backup-dir both --with-v3
            status 1 etcdctl snapshot restore both --data-dir v3-only --for-etcd 3.7
            etcdctl snapshot restore both --data-dir v3-only --for-etcd 3.7 --discard-v2-keys"#,
        )?;
        cluster.nodes[0].set_flag("--force-new-cluster", "true");
        for (backup, v3) in [("only-v2", ""), ("both", "three 3")] {
            shell.check(&format!(r#"mv "$DATA" before-{backup}; cp -r {backup} "$DATA""#))?;
            cluster.nodes[0].start()?;
            cluster.ready().await?;
            shell.check(&format!(
                r#"[ "$(etcdctl get three | xargs)" = '{v3}' ]; export ETCDCTL_API=2
                [ "$(etcdctl ls /k | wc -l)" = 12 ]; [ "$(etcdctl get /k/12)" = 12 ]; etcdctl set /new 1
                etcdctl member list >new; [ "$(wc -l <new)" = 1 ]; [ "$(cut -d: -f1 new)" != "$(cut -d: -f1 old)" ]"#
            ))?;
            cluster.nodes[0].kill();
        }
    }
    Ok(())
}

#[tokio::test]
async fn v2_member_commands_and_backup_work_with_etcd_node() -> Result<()> {
    let mut cluster = Cluster::start(Kind::Ours, 1, &[]).await?;
    let shell =
        Shell::new(&program(), &cluster.endpoints())?.with("DATA", cluster.nodes[0].data_dir());
    shell.check(
        "etcdctl put k v; status 1 etcdctl cluster-health 2>errors; grep ETCDCTL_API=2 errors
        export ETCDCTL_API=2
        etcdctl member list | grep ' name=m0 .* isLeader=true'
        etcdctl cluster-health | grep -x 'cluster is healthy'",
    )?;
    cluster.nodes[0].stop()?;
    shell.check(
        r#"ETCDCTL_API=2 etcdctl backup --data-dir "$DATA" --backup-dir saved --with-v3
        etcdctl snapshot restore saved --data-dir new; etcdctl snapshot status new -w json | grep '"revision":2,'"#,
    )
}

#[tokio::test]
async fn a_watch_a_lock_and_a_mirror_survive_a_restart() -> Result<()> {
    let mut source = Cluster::start(Kind::Ours, 1, &[]).await?;
    let copy = Cluster::start(Kind::Real37, 1, &[]).await?;
    let shell = Shell::new(&program(), &source.endpoints())?
        .with("UPSTREAM", oracle::tool(Version::V37, "etcdctl")?)
        .with("COPY", copy.endpoints());
    std::thread::scope(|scope| {
        let script = scope.spawn(|| {
            shell.check(
                r#"etcdctl put a/1 old; etcdctl put b other
                etcdctl watch a/ --prefix --rev 1 >events &
                etcdctl make-mirror "$COPY" --prefix a/ --dest-prefix z/ &
                etcdctl lock l --ttl 30 >held & holder=$!
                mirrored() { until [ "$(ETCDCTL_ENDPOINTS=$COPY etcdctl get '' --prefix | xargs)" = "$1" ]; do sleep 0.05; done; }
                await held l/; await events old; mirrored 'z/1 old'
                etcdctl lock l -- touch second & waiter=$!
                until [ "$(etcdctl get l/ --prefix --keys-only | wc -w)" = 2 ]; do sleep 0.05; done
                echo now >restart; await restarted now
                etcdctl put a/2 new; etcdctl del a/1; await events DELETE; mirrored 'z/2 new'
                [ "$(xargs <events)" = 'PUT a/1 old PUT a/2 new DELETE a/1' ]
                status 124 timeout -k 5 1 $UPSTREAM lock l -- touch second
                [ ! -e second ]; kill $holder; wait $holder; wait $waiter; [ -e second ]"#,
            )
        });
        let restarted = shell.check("await restart now").and_then(|()| {
            source.nodes[0].kill();
            source.nodes[0].start()?;
            shell.check("etcdctl endpoint health --command-timeout 60s; echo now >restarted")
        });
        script.join().map_err(|panic| anyhow!("{panic:?}"))?.and(restarted)
    })
}

#[tokio::test]
async fn unresponsive_endpoints_are_skipped_and_leadership_moves() -> Result<()> {
    let cluster = Cluster::start(Kind::Ours, 3, &[]).await?;
    // Like a frozen member, this accepts connections and never answers.
    let (frozen, closed) = (std::net::TcpListener::bind("127.0.0.1:0")?, Port::take()?);
    let endpoints = format!("{},{},{}", frozen.local_addr()?, closed.url(), cluster.endpoints());
    let shell = Shell::new(&program(), &endpoints)?.with("MEMBERS", cluster.endpoints());
    shell.check(
        r#"for i in 1 2 3; do etcdctl put k $i; done
        status 1 etcdctl endpoint health --command-timeout 1s 2>errors; [ "$(grep -c 'is unhealthy' errors)" -ge 2 ]
        with_role() { etcdctl endpoint status --cluster | awk -F ', ' -v leads=$1 '$9 == leads && !found++ { print $2 }'; }
        follower=$(with_role false)
        ETCDCTL_ENDPOINTS=$MEMBERS etcdctl move-leader $follower; [ "$(with_role true)" = $follower ]"#,
    )
}

#[test]
fn the_manager_supplies_endpoints_certificates_and_the_password() -> Result<()> {
    let auth = "[auth]\nuser = \"admin\"\npassword-file = \"password\"\n";
    let managed = Managed::new(1, &format!("[tls]\nmode = \"managed\"\n{auth}"))?;
    let shell = Shell::new(&program(), "unix:stale")?.with("ROOT", managed.root());
    shell.check(r#"umask 077; echo 'sec ret' >"$ROOT/password""#)?;
    managed.ended(&["pki", "init", "--file", "cluster.toml"], 0)?;
    managed.ended(&["apply"], 0)?;
    shell.check(
        r#"cd "$ROOT"; export ETCDCTL_CACERT=/no/such/file HOME=$ROOT
        ctl() { etcd-manager ctl "$@"; }
        ctl put k v; [ "$(ctl -w fields get k | grep -c '"Value" : "v"')" = 1 ]
        ETCDCTL_API=2 ctl get k 2>errors | grep -x v; grep '^warning: .*ETCDCTL_API=2' errors
        status 7 ctl lock l -- sh -c 'exit 7'; status 128 ctl get; ctl get --help | grep -e --prefix
        ctl user add root:other; ctl user add 'admin:sec ret'; ctl user add guest:guest
        ctl role add root; ctl user grant-role admin root; ctl user grant-role root root; ctl auth enable
        ctl put k w; status 1 ctl --user guest:guest put k x
        ctl get k --endpoints "$(etcd-manager endpoints --output plain)" | grep -x w
        cp password kept; echo wrong >password; status 2 ctl get k; cp kept password
        eval "$(etcd-manager endpoints)"; etcdctl get k | grep -x w
        unset ETCDCTL_CACERT; status 1 etcdctl get k --command-timeout 1s
        etcdctl get k --insecure-skip-tls-verify | grep -x w"#,
    )
}

#[tokio::test]
async fn soak_the_checks_write_their_load_and_clean_up() -> Result<()> {
    let cluster = Cluster::start(Kind::Ours, 1, &[]).await?;
    let shell = Shell::new(&program(), &cluster.endpoints())?;
    shell.check(
        "etcdctl check datascale --auto-compact --auto-defrag | grep '^PASS: Approximate'",
    )?;
    // The verdict depends on the machine's load.
    let output = shell.command("etcdctl check perf").output()?;
    let report = String::from_utf8(output.stdout)?;
    ensure!(report.lines().count() == 4 && report.contains(" writes/s\n"), "{report}");
    ensure!(report.ends_with("PASS\n") == output.status.success(), "{report}");
    shell.check(
        r#"etcdctl get '' --prefix -w fields >left; grep '"Count" : 0' left
        [ "$(awk '/"Revision"/ { print $3 }' left)" -gt 11000 ]"#,
    )
}
