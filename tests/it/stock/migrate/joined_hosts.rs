//! `migrate` from a workstation into a cluster from `init`.

use std::sync::mpsc;

use anyhow::{Result, ensure};

use super::{OPEN, connect};
use crate::harness::{
    cluster::Cluster,
    hosts::{Hosts, OPERATOR, Profile, joined},
    oracle::Kind,
    safety::ensure_safety,
};

#[test]
fn joined_hosts_are_enrolled_and_their_leases_count_as_data() -> Result<()> {
    let hosts = Hosts::before_apply(Profile { hosts: 1, ..Profile::of(Kind::Ours) })?;
    let ((started, url), (done, finished)) = (mpsc::channel(), mpsc::channel::<()>());
    // The source runs on the workstation until `done` is dropped.
    let source = hosts.network.on(OPERATOR, move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let source = runtime.block_on(async {
            let source = Cluster::start(Kind::Real35, 1, &[]).await?;
            connect(&source.endpoints())?.put("k", "kept").await?;
            anyhow::Ok(source)
        })?;
        started.send(source.endpoints())?;
        finished.recv().unwrap_or_default();
        Ok(())
    });
    let result = url.recv().map_err(Into::into).and_then(|url| migrates_from(&hosts, &url));
    drop(done);
    joined(source).and(result)
}

fn migrates_from(hosts: &Hosts, url: &str) -> Result<()> {
    let migrate = |options: &str, code: i32| {
        let arguments = ["migrate", "--from", url].into_iter().chain(options.split(' '));
        let said = hosts.run(&arguments.collect::<Vec<_>>())?;
        ensure!(said.code == code, "{options}: {said:?}");
        Ok(said.err)
    };
    migrate("--dry-run", 0)?;
    let output = migrate(OPEN, 0)?;
    ensure!(output.contains("enrolled 10."), "the dry run must not enrol: {output}");
    let pair = hosts.etcdctl(&["get", "k"])?;
    ensure_safety!(pair == "k\nkept\n", "the new cluster has {pair:?}");

    // The workstation has none of the host's certificates to list the leases with.
    hosts.succeed(&["destroy", "--confirm", "many"])?;
    hosts.apply()?;
    hosts.etcdctl(&["lease", "grant", "600"])?;
    let output = migrate("--dry-run --work-dir other", 5)?;
    ensure!(output.contains("holds leases"), "{output}");
    Ok(())
}
