//! Moves data directories on several hosts while leader agents are killed.

use anyhow::{Result, ensure};

use super::{flags, killed};
use crate::harness::hosts::{Hosts, Profile};

/// R17: wherever a leader agent is killed, each node's data ends up in exactly one location, and
/// nothing is lost.
#[test]
fn data_dir_moves_complete_wherever_leader_agents_are_killed() -> Result<()> {
    let mut hosts = Hosts::new(Profile { is_killable: true, ..Profile::with(&flags(5000)) })?;
    let load = hosts.load();
    let mut all = 0;
    let there: killed::Change = ("data dirs", |hosts| {
        hosts.data_dir = "elsewhere/deep";
        hosts.write_spec(&flags(5000))
    });
    let back: killed::Change = ("data dirs back", |hosts| {
        hosts.data_dir = "many";
        hosts.write_spec(&flags(5000))
    });
    for (one, is, was) in [(there, "elsewhere/deep", "many"), (back, "many", "elsewhere/deep")] {
        let mut steps = [7, 13, 19].into_iter().cycle();
        let ended = killed::change(&mut hosts, one, 2, &mut || steps.next().unwrap_or(9))?;
        killed::check(&hosts, &load, one.0, ended)?;
        all += ended;
        for number in &hosts.numbers {
            let (root, name) = (hosts.file(*number, "/var/lib/etcd-manager"), hosts.node(*number));
            ensure!(root.join(is).join(&name).join("member/wal").exists(), "{name} in {is}");
            ensure!(!root.join(was).join(&name).exists(), "{name} is not in {was} any more");
        }
    }
    ensure!(all > 1, "{all} leader agents exited");
    load.check_on(hosts.urls())?;
    Ok(())
}
