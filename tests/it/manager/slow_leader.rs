//! Leadership leaves a member whose disk has become slow.

use std::{fs, time::Duration};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::harness::{
    ctl, lossy::preload_library, manager::Managed, oracle::Version, phrases, wait,
};

/// Two measurements, the observations that confirm them, and a margin.
const LIMIT: Duration = Duration::from_secs(150);

fn leader(status: &Value) -> Result<String> {
    let members = status["members"].as_array().context("members")?;
    let leader = members.iter().find(|member| member["role"] == "leader");
    Ok(leader.and_then(|member| member["name"].as_str()).context("a leader")?.to_owned())
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the test edits the spec and slows a disk")]
fn leadership_moves_to_a_member_with_a_fast_disk() -> Result<()> {
    // Long timeouts, so that no election moves it by chance.
    let managed =
        Managed::new(3, "[defaults.flags]\nelection-timeout = 5000\nheartbeat-interval = 500\n")?;
    let switch = |node: &str| managed.root().join(format!("slow-{node}"));
    let library = preload_library()?;
    let mut spec = fs::read_to_string(managed.spec())?;
    for node in ["n1", "n2", "n3"] {
        let name = format!("name = \"{node}\"\n");
        let (library, variable) = (library.display(), lossy::SLOW_SYNCS);
        let environment =
            format!("LD_PRELOAD = \"{library}\", {variable} = \"{}\"", switch(node).display());
        spec = spec.replace(&name, &format!("{name}environment = {{ {environment} }}\n"));
    }
    fs::write(managed.spec(), spec)?;
    managed.ended(&["apply"], 0)?;
    let slow = leader(&managed.status()?)?;
    fs::write(switch(&slow), "")?;

    let mut has_warned = false;
    let event = phrases::health::slow_leader_moved(&slow);
    wait::until_blocking(LIMIT, &event, || {
        ctl::ok(Version::V35, &managed.endpoints(), &["put", "k", "v"])?;
        let status = managed.status()?;
        has_warned |= status["warnings"].to_string().contains(phrases::health::SLOW_LEADER);
        ensure!(
            status["journal"].to_string().contains(&event) && leader(&status)? != slow,
            "{status:#}"
        );
        Ok::<_, anyhow::Error>(())
    })?;
    ensure!(has_warned, "status never warned");
    Ok(())
}
