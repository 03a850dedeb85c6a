//! Authorizes an agent that the local control log does not list, because the log may be behind.
//! Known members are asked over authenticated connections, and their answer is cached briefly.

use futures::stream::{FuturesUnordered, StreamExt as _};
use spec::tls::bare;
use tokio::time::Instant;
use wire::agentpb::GreetResponse;

use crate::{
    cluster::AgentContext,
    group::{AgentGroup, VouchedAgent, connection::Target},
    group_membership::authorize::members,
};

impl AgentGroup {
    /// Whether a known member confirms that the agent on `host` is in the group.
    pub(crate) async fn is_vouched(
        &self,
        cluster: &AgentContext,
        host: &str,
        member: Option<u64>,
    ) -> bool {
        let subject = (host.to_owned(), member);
        if let Some(verdict) = self.vouchers.verdict(&subject, Instant::now()) {
            return verdict;
        }
        let Some((own, number)) = cluster.control.membership() else { return false };
        let requests: Vec<_> = members(cluster, self)
            .into_iter()
            .filter(|known| known.member != own && bare(&known.host) != host)
            .collect();
        let handshakes = requests.iter().map(|known| async move {
            let handshake = self.peers.handshake(Target::of(known)).await.ok()?;
            (handshake.host == known.host).then_some(handshake)
        });
        let applied = cluster.control.state().applied;
        let mut handshakes: FuturesUnordered<_> = handshakes.collect();
        let mut verdict = false;
        // One confirmation is enough, so unreachable agents are not waited for.
        while !verdict && let Some(handshake) = handshakes.next().await {
            verdict =
                handshake.is_some_and(|handshake| vouches(&handshake, number, applied, &subject));
        }
        self.vouchers.keep(subject, Instant::now(), verdict);
        verdict
    }
}

/// Whether a greeting lists `subject` in the group `number` or in a later one. `applied` is
/// the local applied index.
fn vouches(handshake: &GreetResponse, number: u64, applied: u64, subject: &VouchedAgent) -> bool {
    let (host, member) = subject;
    // The greeting counts only if its agent is at least as advanced, or is in a later group.
    let knows = handshake.group == number && handshake.applied >= applied
        || handshake.former.contains(&number);
    knows
        && handshake
            .agents
            .iter()
            .any(|it| bare(&it.host) == host && member.is_none_or(|member| it.member == member))
}

#[cfg(test)]
mod tests {
    use wire::agentpb::GroupAgent;

    use super::*;

    #[test]
    fn an_agent_of_a_later_group_vouches_for_those_that_are_in_it() {
        let handshake = |group, applied, former: &[u64]| GreetResponse {
            group,
            applied,
            former: former.to_vec(),
            agents: vec![GroupAgent { member: 4, host: "h4".to_owned() }],
            ..GreetResponse::default()
        };
        let subject = |member| ("h4".to_owned(), Some(member));
        let (group, applied) = (1, 50);
        assert!(vouches(&handshake(1, 50, &[]), group, applied, &subject(4)));
        assert!(
            !vouches(&handshake(1, 50, &[]), group, applied, &subject(5)),
            "another agent of its host"
        );
        assert!(!vouches(&handshake(1, 49, &[]), group, applied, &subject(4)), "it lags");
        assert!(vouches(&handshake(2, 3, &[1]), group, applied, &subject(4)), "indexes restart");
        assert!(!vouches(&handshake(2, 70, &[]), group, applied, &subject(4)), "any other group");
    }
}
