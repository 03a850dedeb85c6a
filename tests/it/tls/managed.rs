//! With `[tls] mode = "files"`, the nodes serve only TLS and the manager can reach them.

use anyhow::ensure;
use base::{Clock, SystemClock};
use tls::authority::Purpose;

use super::{
    pki::{Pki, put},
    *,
};
use crate::harness::{
    ctl,
    manager::{Managed, pids},
    oracle::Version,
    phrases,
    safety::ensure_safety,
};

const SOON: Duration = Duration::from_secs(30);

#[test]
fn a_spec_with_tls_becomes_a_cluster_that_the_manager_reaches() -> Result<()> {
    let mut pki = Pki::new("cluster")?;
    let member = pki.member("member")?;
    let managed = Managed::new(
        3,
        &format!(
            "[tls]\nmode = \"files\"\ncert-file = {:?}\nkey-file = {:?}\ntrusted-ca-file = {:?}\n",
            member.certificate,
            member.key,
            pki.bundle()
        ),
    )?;
    let output = managed.run(&["apply"])?;
    ensure!(output.code == 0, "{output:?}");
    let status = managed.run(&["status"])?;
    ensure!(status.code == 0, "{status:?}");
    let endpoints = managed.endpoints().replace("http://", "https://");
    let user = pki.client("user")?;
    let arguments = [
        format!("--cacert={}", pki.bundle().display()),
        format!("--cert={}", user.certificate.display()),
        format!("--key={}", user.key.display()),
    ];
    let with = |more: &[&'static str]| -> Vec<String> {
        arguments.iter().cloned().chain(more.iter().map(|&word| word.to_owned())).collect()
    };
    let run = |more: &[&'static str]| {
        let all = with(more);
        ctl::ok(Version::V35, &endpoints, &all.iter().map(String::as_str).collect::<Vec<_>>())
    };
    run(&["put", "k", "v"])?;
    // One of them is the leader, so this also transfers leadership over TLS. Each must be healthy
    // before the next.
    for node in ["n1", "n2", "n3"] {
        let output = managed.run(&["restart", node])?;
        ensure!(output.code == 0, "{output:?}");
    }
    ensure_safety!(run(&["get", "k"])?.contains('v'), "the key is gone");
    // The manager also loads a new CA without any restart.
    let before = managed.status()?;
    pki.authority = pki.authority.succeed("next", SystemClock.wall())?;
    put(&pki.bundle(), &pki.authority.bundle())?;
    pki.member("member")?;
    let after = managed.status()?;
    assert_eq!(after["converged"], true, "{after}");
    assert_eq!(before["members"][0]["pid"], after["members"][0]["pid"]);
    Ok(())
}

/// A node whose files are deleted keeps running with the loaded ones. The other nodes can change,
/// and it can be removed.
#[test]
#[expect(clippy::disallowed_methods, reason = "the test loses a file")]
fn one_nodes_lost_certificate_holds_up_no_change_of_the_others() -> Result<()> {
    let pki = Pki::new("cluster")?;
    for node in ["n1", "n2", "n3"] {
        pki.member(node)?;
    }
    let tls = format!(
        "[tls]\nmode = \"files\"\ncert-file = {:?}\nkey-file = {:?}\ntrusted-ca-file = {:?}\n",
        pki.path("{node}.pem"),
        pki.path("{node}-key.pem"),
        pki.bundle()
    );
    let managed = Managed::new(3, &tls)?;
    managed.ended(&["apply"], 0)?;
    let before = pids(&managed.status()?)?;
    let lost = pki.path("n2.pem");
    std::fs::rename(&lost, lost.with_extension("aside"))?;
    managed.write_spec(&format!("{tls}[defaults.flags]\nsnapshot-count = 4321\n"))?;
    let output = managed.ended(&["apply"], 1)?;
    ensure!(
        output.contains(phrases::change::CANNOT_APPLY_SETTINGS) && output.contains("n2.pem"),
        "{output}"
    );
    let after = pids(&managed.status()?)?;
    let is_same = |at: usize| before[at] == after[at];
    ensure!([0, 1, 2].map(is_same) == [false, true, false], "{before:?} {after:?}");
    // A spec that names missing files is rejected before any change.
    managed.write_spec(&tls.replace("{node}.pem", "none-{node}.pem"))?;
    let output = managed.ended(&["apply"], 5)?;
    ensure!(output.contains("none-n1.pem"), "{output}");
    ensure!(pids(&managed.status()?)? == after);
    managed.write_spec(&tls)?;
    managed.ended(&["member", "remove", "n2"], 0)?;
    Ok(())
}

/// The node serves existing connections but accepts no new ones. So it counts as unhealthy, gets no
/// leadership, and blocks restarts of the others.
#[test]
fn node_with_an_expired_certificate_is_unhealthy_until_renewal() -> Result<()> {
    let pki = Pki::new("cluster")?;
    for node in ["n1", "n3"] {
        pki.member(node)?;
    }
    let lifetime = Duration::from_secs(20);
    let started = SystemClock.wall() + lifetime - Duration::from_secs(3600);
    pki.issue("n2", ("n2", &["127.0.0.1", "localhost"]), Purpose::Peer, started)?;
    let tls = format!(
        "[tls]\nmode = \"files\"\ncert-file = {:?}\nkey-file = {:?}\ntrusted-ca-file = {:?}\n",
        pki.path("{node}.pem"),
        pki.path("{node}-key.pem"),
        pki.bundle()
    );
    let managed = Managed::new(3, &tls)?;
    managed.ended(&["apply"], 0)?;
    let before = pids(&managed.status()?)?;
    wait::until_blocking(lifetime + SOON, "the node is unhealthy", || {
        let member = managed.status()?["members"][1].clone();
        ensure!(member["health"] == "unhealthy", "{member:#}");
        ensure!(
            member["reason"].to_string().contains(&phrases::access::expired("n2.pem")),
            "{member:#}"
        );
        Ok::<_, anyhow::Error>(())
    })?;
    managed.write_spec(&format!("{tls}[defaults.flags]\nsnapshot-count = 4321\n"))?;
    let output = managed.ended(&["apply", "--timeout", "5s"], 1)?;
    ensure!(output.contains("n2.pem") && output.contains("expired"), "{output}");
    ensure!(pids(&managed.status()?)? == before, "nothing was restarted");
    pki.member("n2")?;
    managed.ended(&["apply"], 0)?;
    let status = managed.status()?;
    ensure!(status["quorum"]["healthy"] == 3 && status["converged"] == true, "{status:#}");
    Ok(())
}
