//! Refuses an agent that is older than the previous release, and explains why an agent rejects a spec
//! that this program accepts. A current agent names the hosts that are too old for a spec, but an old
//! one can only report the new syntax as a mistake.

use semver::Version;
use spec::ClusterSpec;
use tokio::time::timeout;
use tonic::transport::Channel;
use wire::agentpb::{HelloRequest, agent_client::AgentClient};

use super::dial::HELLO_MAX;
use crate::outcome::{BAD_SPEC, Failure, Outcome, REFUSED};

/// The major and minor version of the oldest release whose agents work with this program.
const OLDEST_RELEASE: (u64, u64) = (1, 3);

/// The refusal of an agent whose build, such as `1.2.0+c9e29d87`, is too old.
pub(crate) fn refusal(host: &str, build: &str) -> Option<Failure> {
    Version::parse(build).ok().filter(|it| (it.major, it.minor) < OLDEST_RELEASE)?;
    let (major, minor) = OLDEST_RELEASE;
    let host = base::layout::printable(if host.is_empty() { "this machine" } else { host });
    let text = format!(
        "cannot use etcd-manager {build} on {host}: this version needs agents of {major}.{minor} or \
         later. Upgrade every host to {major}.{minor} first. Or stop all nodes and agents with their \
         own version, install this one on every host, and start them again"
    );
    Some(Failure::new(REFUSED, text))
}

/// Returns the agent unless it is too old. A failure to answer is left to the caller's own request.
pub(super) async fn supported(
    mut agent: AgentClient<Channel>,
) -> Result<AgentClient<Channel>, Failure> {
    let answer = Box::pin(timeout(HELLO_MAX, agent.hello(HelloRequest {}))).await;
    let Ok(Ok(hello)) = answer else { return Ok(agent) };
    refusal(&hello.get_ref().host, &hello.get_ref().version).map_or(Ok(agent), Err)
}

/// The entry version of [`OLDEST_RELEASE`]. Every agent can read a spec that needs no later one.
const OLDEST_ENTRY_VERSION: u32 = 20;

/// Turns an agent's verdict that `spec` is invalid into a refusal that names the agent's host.
pub async fn explain(
    agent: &mut AgentClient<Channel>,
    spec: &ClusterSpec,
    failure: Failure,
) -> Failure {
    if failure.code != BAD_SPEC || spec.entry_version <= OLDEST_ENTRY_VERSION {
        return failure;
    }
    let Ok(hello) = agent.hello(HelloRequest {}).await else { return failure };
    let host = Some(hello.into_inner().host).filter(|host| !host.is_empty());
    let text = format!(
        "{}\nthe spec is valid, but the agent on {} is too old to read it; nothing was changed. \
         Upgrade all agents first",
        failure.text,
        host.as_deref().unwrap_or("this machine")
    );
    Failure::new(REFUSED, text.trim_start())
}

/// Like [`explain`], for a verdict that has been printed already.
pub async fn check(
    agent: &mut AgentClient<Channel>,
    spec: &ClusterSpec,
    outcome: Outcome,
) -> Result<Outcome, Failure> {
    let failure = explain(agent, spec, Failure::new(outcome.code(), "")).await;
    if failure.text.is_empty() { Ok(outcome) } else { Err(failure) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_builds_before_the_previous_release_are_refused() {
        for build in ["0.1.0", "0.1.0+5c026af0", "1.2.0+c9e29d87"] {
            let failure = refusal("db1", build).expect(build);
            assert!(failure.code == REFUSED && failure.text.contains("db1"), "{failure:?}");
        }
        for build in ["1.3.0+f80fedad", "1.10.0", control::build_name(), ""] {
            assert_eq!(refusal("db1", build), None, "{build}");
        }
    }
}
