//! Agents that this one does not know (yet): it may lag behind a log that has admitted them. Those that it knows are asked,
//! by a connection that has shown their certificate; what they say is kept for a while.

use futures::stream::{FuturesUnordered, StreamExt as _};
use spec::tls::bare;
use tokio::time::Instant;
use wire::agentpb::GreetResponse;

use crate::{
    cluster::Cluster,
    group::{AgentGroup, VouchedAgent, connection::Target},
    group_membership::calls::members,
};

impl AgentGroup {
    /// Whether an agent that is known to be in the group says that this one is.
    pub(crate) async fn is_vouched(
        &self,
        cluster: &Cluster,
        host: &str,
        member: Option<u64>,
    ) -> bool {
        let subject = (host.to_owned(), member);
        if let Some(word) = self.vouchers.word(&subject, Instant::now()) {
            return word;
        }
        let Some((own, number)) = cluster.control.membership() else { return false };
        let asked: Vec<_> = members(cluster, self)
            .into_iter()
            .filter(|known| known.member != own && bare(&known.host) != host)
            .collect();
        let greetings = asked.iter().map(|known| async move {
            let greeting = self.peers.greet(Target::of(known)).await.ok()?;
            (greeting.host == known.host).then_some(greeting)
        });
        let applied = cluster.control.state().applied;
        let mut greetings: FuturesUnordered<_> = greetings.collect();
        let mut word = false;
        // One that is down is not waited for once another has said so.
        while !word && let Some(greeting) = greetings.next().await {
            word = greeting.is_some_and(|greeting| vouches(&greeting, number, applied, &subject));
        }
        self.vouchers.keep(subject, Instant::now(), word);
        word
    }
}

/// Whether an agent says that the subject is in the group `number`, of which `applied` is known here, or in one after it.
fn vouches(greeting: &GreetResponse, number: u64, applied: u64, subject: &VouchedAgent) -> bool {
    let (host, member) = subject;
    // One that lags too knows no better. One that went on in a later group knows more.
    let knows = greeting.group == number && greeting.applied >= applied
        || greeting.former.contains(&number);
    knows
        && greeting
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
        let greeting = |group, applied, former: &[u64]| GreetResponse {
            group,
            applied,
            former: former.to_vec(),
            agents: vec![GroupAgent { member: 4, host: "h4".to_owned() }],
            ..GreetResponse::default()
        };
        let subject = |member| ("h4".to_owned(), Some(member));
        let (group, applied) = (1, 50);
        assert!(vouches(&greeting(1, 50, &[]), group, applied, &subject(4)));
        assert!(
            !vouches(&greeting(1, 50, &[]), group, applied, &subject(5)),
            "another agent of its host"
        );
        assert!(!vouches(&greeting(1, 49, &[]), group, applied, &subject(4)), "it lags");
        assert!(vouches(&greeting(2, 3, &[1]), group, applied, &subject(4)), "it counts anew");
        assert!(!vouches(&greeting(2, 70, &[]), group, applied, &subject(4)), "any other group");
    }
}
