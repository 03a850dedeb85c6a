//! Runs every auth, user and role command of etcdctl 3.4 and 3.5 against etcd-node and stock etcd
//! 3.5.

use anyhow::Result;

use super::CHEAP;
use crate::{
    etcdctl::masks::masked,
    harness::{
        cluster::Cluster,
        ctl::{self, Said},
        oracle::{Kind, Version},
        reference,
        safety::ensure_safety,
    },
};

/// Commands and their standard input.
const COMMANDS: &[(&[&str], &str)] = &[
    (&["auth", "enable"], ""),
    (&["user", "add", "root", "--interactive=false"], "rootpw\n"),
    (&["user", "add", "root:again"], ""),
    (&["user", "add", "ann:annpw", "-w", "json"], ""),
    (&["user", "add", "cert", "--no-password"], ""),
    (&["user", "add", "", "--interactive=false"], "x\n"),
    (&["user", "list"], ""),
    (&["user", "list", "-w", "json"], ""),
    (&["role", "add", "r"], ""),
    (&["role", "add", "r"], ""),
    (&["role", "add", "root", "-w", "fields"], ""),
    (&["role", "list"], ""),
    (&["role", "list", "-w", "json"], ""),
    (&["role", "grant-permission", "r", "readwrite", "k", "--prefix"], ""),
    (&["role", "grant-permission", "r", "read", "a", "c"], ""),
    (&["role", "grant-permission", "r", "write", "w"], ""),
    (&["role", "grant-permission", "r", "read", "y", "--from-key"], ""),
    (&["role", "grant-permission", "none", "read", "y"], ""),
    (&["role", "grant-permission", "r", "sing", "y"], ""),
    (&["role", "get", "r"], ""),
    (&["role", "get", "r", "-w", "json"], ""),
    (&["role", "get", "none"], ""),
    (&["user", "grant-role", "ann", "r"], ""),
    (&["user", "grant-role", "ann", "none"], ""),
    (&["auth", "enable"], ""),
    (&["user", "grant-role", "root", "root"], ""),
    (&["user", "get", "ann"], ""),
    (&["user", "get", "ann", "--detail"], ""),
    (&["user", "get", "root", "-w", "json"], ""),
    (&["auth", "enable"], ""),
    (&["auth", "enable", "--user", "root:rootpw"], ""),
    (&["user", "list"], ""),
    (&["put", "k1", "v"], ""),
    (&["put", "k1", "v", "--user", "ann:wrong"], ""),
    (&["put", "k1", "v", "--user", "nobody:x"], ""),
    (&["put", "k1", "v", "--user", "cert:x"], ""),
    (&["put", "k1", "v", "--user", "ann:annpw"], ""),
    (&["put", "k1", "v", "--user", "ann", "--password", "annpw"], ""),
    (&["put", "x", "v", "--user", "ann:annpw"], ""),
    (&["put", "w", "v", "--user", "ann:annpw"], ""),
    (&["put", "w", "v", "--prev-kv", "--user", "ann:annpw"], ""),
    (&["put", "b", "v", "--user", "ann:annpw"], ""),
    (&["get", "k1", "--user", "ann:annpw"], ""),
    (&["get", "k", "--prefix", "--user", "ann:annpw", "-w", "json"], ""),
    (&["get", "a", "c", "--user", "ann:annpw"], ""),
    (&["get", "a", "d", "--user", "ann:annpw"], ""),
    (&["get", "y", "--from-key", "--user", "ann:annpw"], ""),
    (&["get", "k1"], ""),
    (&["del", "k1", "--user", "ann:annpw"], ""),
    (&["del", "x", "--from-key", "--user", "ann:annpw"], ""),
    (&["txn", "--user", "ann:annpw"], "value(\"k1\") = \"v\"\n\nput k1 1\n\nput k1 2\n\n"),
    (&["txn", "--user", "ann:annpw"], "value(\"x\") = \"v\"\n\nput k1 1\n\nput k1 2\n\n"),
    (&["user", "get", "ann", "--user", "ann:annpw"], ""),
    (&["user", "get", "root", "--user", "ann:annpw"], ""),
    (&["role", "get", "r", "--user", "ann:annpw"], ""),
    (&["role", "get", "root", "--user", "ann:annpw"], ""),
    (&["user", "list", "--user", "ann:annpw"], ""),
    (&["member", "remove", "1", "--user", "ann:annpw"], ""),
    (&["user", "passwd", "ann", "--interactive=false", "--user", "root:rootpw"], "newpw\n"),
    (&["get", "k1", "--user", "ann:annpw"], ""),
    (&["get", "k1", "--user", "ann:newpw"], ""),
    (&["role", "revoke-permission", "r", "w", "--user", "root:rootpw"], ""),
    (&["role", "revoke-permission", "r", "w", "--user", "root:rootpw"], ""),
    (&["put", "w", "v", "--user", "ann:newpw"], ""),
    (&["user", "revoke-role", "ann", "r", "--user", "root:rootpw"], ""),
    (&["get", "k1", "--user", "ann:newpw"], ""),
    (&["user", "revoke-role", "root", "root", "--user", "root:rootpw"], ""),
    (&["role", "delete", "root", "--user", "root:rootpw"], ""),
    (&["role", "delete", "r", "--user", "root:rootpw"], ""),
    (&["user", "delete", "root", "--user", "root:rootpw"], ""),
    (&["user", "delete", "ann", "--user", "root:rootpw"], ""),
    (&["user", "delete", "ann", "--user", "root:rootpw"], ""),
    (&["auth", "disable"], ""),
    (&["auth", "disable", "--user", "root:rootpw", "-w", "json"], ""),
    (&["auth", "disable"], ""),
    (&["put", "x", "v", "--user", "root:rootpw"], ""),
    (&["get", "x"], ""),
];

fn script(version: Version, endpoint: &str) -> Result<Vec<Said>> {
    let run =
        |(command, input): &(&[&str], &str)| ctl::run_with_input(version, endpoint, command, input);
    let mut output = COMMANDS.iter().map(run).collect::<Result<Vec<_>>>()?;
    if version == Version::V35 {
        output.push(ctl::run(version, endpoint, &["auth", "status"])?);
    }
    Ok(output)
}

#[tokio::test]
async fn auth_command_output_matches_stock_etcd() -> Result<()> {
    for version in Version::ALL {
        let ours = Cluster::start(Kind::Ours, 1, &[CHEAP]).await?;
        let real = Cluster::start(reference::kind(), 1, &[CHEAP]).await?;
        let (one, other) = (ours.nodes[0].url(), real.nodes[0].url());
        let (mine, expected) = std::thread::scope(|scope| {
            let mine = scope.spawn(|| script(version, &one));
            let expected = scope.spawn(|| script(version, &other));
            (mine.join().expect("no panic"), expected.join().expect("no panic"))
        });
        for (at, (mine, expected)) in mine?.iter().zip(&expected?).enumerate() {
            let command = COMMANDS
                .get(at)
                .map_or_else(|| "auth status".to_owned(), |(words, _)| words.join(" "));
            let is_denied = expected.err.contains("permission denied");
            ensure_safety!(mine.code != 0 || !is_denied, "granted: etcdctl {version:?} {command}");
            assert_eq!(
                masked(mine, &ours),
                masked(expected, &real),
                "etcdctl {version:?} {command}"
            );
        }
    }
    Ok(())
}
