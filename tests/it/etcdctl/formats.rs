//! Runs every etcdctl command that contacts a server, in every output format. Stock 3.5 and
//! etcd-node run in turn at the same URLs, so that even their IDs match. `make-mirror` has its own
//! test, and `check` is omitted because it measures speed.

use anyhow::{Result, ensure};
use wire::etcdserverpb::{LeaseLeasesRequest, LeaseRevokeRequest};

use crate::{
    harness::{
        cluster::{Cluster, Node, READY},
        ctl::{self, Running},
        oracle::{Kind, Version},
        ports::Port,
        wait,
    },
    node::{auth::CHEAP, lease::grant},
};

/// A repeatable command sequence. `~` marks output with times, sizes or random IDs. `&` marks a
/// command that runs until it is interrupted.
const SCRIPT: &str = "\
    put key one; put key two --prev-kv --lease 7; get key; get k --prefix --keys-only; txn; &watch key --rev REVISION; \
    lease list; lease keep-alive 7 --once; ~lease timetolive 7 --keys; lease revoke 7; lease timetolive 7; ~lease grant 600; \
    del other --prev-kv; compaction REVISION; ~&lock key; ~&elect key me; lock key echo held; \
    alarm list; alarm disarm; defrag; ~endpoint health; ~endpoint status; ~endpoint hashkv; snapshot save FILE; move-leader SELF; \
    member list; ~member add new --learner --peer-urls SPARE; member promote LEARNER; \
    ~member remove LEARNER; member update SELF --peer-urls PEER; \
    role add r; role grant-permission r read key --prefix; role get r; role list; \
    user add root:x; user passwd root --interactive=false; user grant-role root r; user get root --detail; user list; \
    user grant-role root root; auth enable; get key; auth status --user root:secret; get key --user root:secret; \
    auth disable --user root:secret; user revoke-role root r; role revoke-permission r key --prefix; role delete r; user delete root";

/// Splits a command into arguments, and substitutes the upper-case placeholders.
async fn arguments(command: &str, node: &Node, spare: &Port, revision: i64) -> Result<Vec<String>> {
    let mut words = Vec::new();
    for word in command.trim_start_matches(['~', '&']).split(' ') {
        words.push(match word {
            "REVISION" => revision.to_string(),
            "FILE" => node.root().join("saved.db").display().to_string(),
            "SPARE" => spare.url(),
            "PEER" => node.peer_url(),
            "SELF" | "LEARNER" => {
                let members = node.api()?.members().await?;
                let member = members.iter().find(|it| it.is_learner == (word == "LEARNER"));
                format!("{:x}", member.map_or(0, |it| it.id))
            }
            word => word.to_owned(),
        });
    }
    Ok(words)
}

/// Runs a command, and returns its exit status and output.
fn run(version: Version, node: &Node, command: &str, words: &[&str]) -> Result<(i32, String)> {
    if command.contains('&') {
        let mut running = Running::start(version, &node.url(), words)?;
        let mut out = String::new();
        wait::until_blocking(READY, command, || {
            let before = std::mem::replace(&mut out, running.out());
            // Multi-line formats are printed line by line, so wait for the last one.
            let last = match words {
                ["watch", .., "simple"] => "two\n",
                ["watch", .., "fields"] => "\"Lease\" : 7\n",
                ["elect", .., "simple"] => "me\n",
                [.., "fields"] => "\"Count\"",
                _ => "",
            };
            ensure!(
                out == before && !out.is_empty() && out.contains(last),
                "{out} {}",
                running.err()
            );
            Ok(())
        })?;
        running.interrupt()?;
        return Ok((0, running.out()));
    }
    let input = match words {
        ["txn", ..] => "value(\"key\") = \"two\"\n\nput other 1\nget key\ndel none\n\n\n",
        [_, "passwd", ..] => "secret\n",
        _ => "",
    };
    let output = ctl::run_with_input(version, &node.url(), words, input)?;
    let errors: String = output.err.lines().filter(|line| line.starts_with("Error")).collect();
    Ok((output.code, output.out + &errors))
}

/// The stable part of an output: its words, sorted. For protobuf, only whether it is empty.
fn outline(out: &str, format: &str) -> String {
    if format == "protobuf" {
        return format!("is empty: {}", out.is_empty());
    }
    let mut words: Vec<&str> = out.split(|it: char| !it.is_ascii_alphanumeric()).collect();
    words.retain(|word| word.len() > 2 && word.chars().all(char::is_alphabetic));
    words.sort_unstable();
    words.join(" ")
}

async fn transcript(version: Version, node: &Node, spare: &Port) -> Result<Vec<String>> {
    let (mut api, mut lines) = (node.api()?, Vec::new());
    for format in ["simple", "json", "fields", "table", "protobuf"] {
        for lease in api.lease.lease_leases(LeaseLeasesRequest {}).await?.into_inner().leases {
            // The session lease of a lock or an election may expire after it was listed.
            match api.lease.lease_revoke(LeaseRevokeRequest { id: lease.id }).await {
                Err(status) if status.code() != tonic::Code::NotFound => return Err(status.into()),
                _ => {}
            }
        }
        grant(&api, 7, 600).await?;
        let revision = api.put("format", format).await?;
        // etcdctl has no table format for streams.
        for command in SCRIPT.split("; ").filter(|it| format != "table" || !it.contains('&')) {
            let words = arguments(command, node, spare, revision).await?;
            let words: Vec<&str> = words.iter().map(String::as_str).chain(["-w", format]).collect();
            let (code, out) = run(version, node, command, &words)?;
            let out = if command.starts_with('~') { outline(&out, format) } else { out };
            lines.push(format!("{command} -w {format}: exit {code}: {out}"));
        }
    }
    Ok(lines)
}

async fn compare(version: Version) -> Result<()> {
    let (mut cluster, spare) = (Cluster::start(Kind::Real35, 1, &[CHEAP]).await?, Port::take()?);
    let node = &mut cluster.nodes[0];
    let expected = transcript(version, node, &spare).await?;
    node.stop()?;
    node.kind = Kind::Ours;
    node.set_flag("--data-dir", &node.root().join("ours").display().to_string());
    node.start()?;
    cluster.ready().await?;
    for (ours, real) in transcript(version, &cluster.nodes[0], &spare).await?.iter().zip(&expected)
    {
        assert_eq!(ours, real);
    }
    let failed: Vec<_> =
        expected.iter().filter(|it| it.contains("simple:") && !it.contains("exit 0")).collect();
    ensure!(failed.len() == 2, "only the promotion and an unauthorized read fail: {failed:#?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn etcdctl_3_5_prints_the_same_in_every_format() -> Result<()> {
    compare(Version::V35).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn soak_etcdctl_3_4_prints_the_same_in_every_format() -> Result<()> {
    compare(Version::V34).await
}
