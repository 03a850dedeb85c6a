//! The flag names of etcd 3.6 are refused while any agent is too old to read them.
//!
//! Not the production profile: the old agents have no `init`.

use anyhow::{Result, ensure};

use super::{SOON, agent, flags, pids};
use crate::harness::{
    hosts::{Build, Hosts},
    netns,
    oracle::{self, Kind},
    release::Release,
    wait,
};

#[test]
fn soak_new_flag_names_wait_for_the_last_agent() -> Result<()> {
    // Replacing the bundled `etcd-node` along with an agent would be a reason for a restart.
    let binary = oracle::server(Kind::Real35)?;
    let spec = |name: &str| {
        format!("[defaults]\nbinary = \"{}\"\n{}{name} = 500\n", binary.display(), flags(5000))
    };
    let old_name = spec("experimental-compaction-batch-limit");
    let mut hosts = Hosts::of_release(Release::Second, 3, 0, &old_name)?;
    hosts.allow = format!("binaries = \"{}\"", binary.display());
    for number in hosts.numbers.clone() {
        hosts.kill_agent(number);
        hosts.start_agent(number)?;
    }
    hosts.apply()?;
    let before = pids(&hosts.await_converged(15)?);
    hosts.exchange(15, Build::This)?;
    hosts.exchange(16, Build::This)?;
    hosts.await_converged(15)?;
    hosts.write_spec(&spec("compaction-batch-limit"))?;
    wait::until_blocking(SOON, "the refusal names only the old agent", || {
        let output = hosts.run(&["plan", "cluster.toml", "--agent", &agent(15)])?;
        let names = |number| output.err.contains(&netns::address(number));
        ensure!(output.code == 5 && names(17) && !names(16), "{output:?}");
        Ok::<_, anyhow::Error>(())
    })?;
    let output = hosts.run(&["apply", "cluster.toml", "--agent", &agent(15)])?;
    ensure!(output.code == 5 && output.err.contains(&netns::address(17)), "{output:?}");

    hosts.exchange(17, Build::This)?;
    wait::until_blocking(SOON, "the new name is accepted", || hosts.apply())?;
    assert_eq!(pids(&hosts.await_converged(15)?), before, "no node was restarted");
    Ok(())
}
