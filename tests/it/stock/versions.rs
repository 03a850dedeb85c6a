//! Every supported version of stock etcd: the table of flags matches its binary, the manager passes
//! it the right flags and runs its whole lifecycle, and its `etcdctl` works with `etcd-node`.

mod additions;
mod directories;
mod discovery;
mod etcd_version;
mod lifecycle;
mod range_stream;
mod settings;
mod table;

use anyhow::Result;

use crate::harness::{
    cluster::Cluster,
    ctl,
    oracle::{self, Kind, Version},
};

/// The `[defaults]` table of a spec that runs this server, followed by `flags`.
fn spec_of(kind: Kind, flags: &str) -> Result<String> {
    let binary = oracle::server(kind)?;
    Ok(format!(
        "[supervise]\nbackoff-min = \"100ms\"\n[defaults]\nbinary = \"{}\"\n[defaults.flags]\n{flags}\n",
        binary.display()
    ))
}

#[tokio::test]
async fn oldest_and_newest_etcdctl_print_the_same_for_etcd_node_and_3_5() -> Result<()> {
    const COMMANDS: [&[&str]; 8] = [
        &["put", "a", "1"],
        &["put", "a", "2", "--prev-kv"],
        &["put", "b", "3"],
        &["get", "", "--prefix"],
        &["get", "a", "--rev", "2"],
        &["get", "a", "--rev", "1000"],
        &["lease", "list"],
        &["del", "", "--prefix", "--prev-kv"],
    ];
    let ours = Cluster::start(Kind::Ours, 1, &[]).await?;
    let real = Cluster::start(Kind::Real35, 1, &[]).await?;
    for version in [Version::V37, Version::V36, Version::V33] {
        for command in COMMANDS {
            let output = |cluster: &Cluster| {
                ctl::run(version, &cluster.nodes[0].url(), command).map(|it| (it.code, it.out))
            };
            let expected = output(&real)?;
            assert_eq!(expected.0 == 0, !command.contains(&"1000"), "{version:?} {command:?}");
            assert_eq!(output(&ours)?, expected, "{version:?} {command:?}");
        }
    }
    Ok(())
}
