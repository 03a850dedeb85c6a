//! Refuses the changes of `[tls]` that a rolling restart cannot make. Every member must be able to dial
//! every other throughout, so TLS is turned on and off by way of `[tls] transition`.

use base::flags::variable_of_name;
use spec::{ClusterSpec, NodeSpec};

use crate::{
    action::{Note, NoteKind},
    assessment::Assessment,
    observation::{NodeObservation, Process},
    release::note,
};

/// With either flag, a member can dial `https` peer URLs.
const PEER_TLS: [&str; 2] = ["peer-cert-file", "peer-auto-tls"];
/// Only `[tls]` sets this flag.
const CLIENT_TLS: &str = "cert-file";
const GUIDE: &str = "docs/access/tls.md";

impl NodeObservation {
    /// The value of a flag that is set in the running process.
    pub(crate) fn running_flag(&self, flag: &str) -> Option<&String> {
        let (Process::Running(run) | Process::Starting(run)) = self.process.known()? else {
            return None;
        };
        run.launch.environment.get(&variable_of_name(flag)).filter(|value| is_set(value))
    }

    /// Whether the spec stops taking the manager's user from its certificate, and names no other.
    #[must_use]
    pub fn loses_manager_user(&self, spec: &ClusterSpec) -> bool {
        spec.auth.is_none()
            && self.running_flag("client-cert-auth").is_some()
            && spec.node(&self.name).is_some_and(|node| !has(node, "client-cert-auth"))
    }
}

fn is_set(value: &str) -> bool {
    !["", "false"].contains(&value)
}

fn has(node: &NodeSpec, flag: &str) -> bool {
    node.flags.get(flag).is_some_and(|value| is_set(value))
}

fn is_https(url: &str) -> bool {
    url.starts_with("https://")
}

pub(crate) fn refused(assessment: &Assessment<'_>) -> Option<Note> {
    let (text, remedy) = skips_transition(assessment).or_else(|| locks_manager_out(assessment))?;
    Some(note(NoteKind::Refused, None, text, &format!("{remedy} ({GUIDE})")))
}

fn skips_transition(assessment: &Assessment<'_>) -> Option<(String, &'static str)> {
    let (desired, observed) = (&assessment.spec.nodes, &assessment.observation.nodes);
    if observed.len() < 2 {
        return None;
    }
    let mut serving =
        observed.iter().filter(|node| node.is_healthy() && assessment.pid(&node.name).is_some());
    let requires_tls = |node: &NodeSpec| {
        has(node, CLIENT_TLS) && node.advertise_peer_urls.iter().any(|url| is_https(url))
    };
    if desired.iter().any(requires_tls) {
        let plain =
            serving.find(|node| PEER_TLS.iter().all(|it| node.running_flag(it).is_none()))?;
        return Some((
            format!(
                "cannot turn on TLS in one step: {} runs without certificates, and could not reach the restarted members",
                plain.name
            ),
            "first apply with `transition = true` under [tls], and with http in any peer URLs",
        ));
    }
    let lacks_tls = |node: &NodeSpec| !PEER_TLS.iter().any(|flag| has(node, flag));
    let secure = serving.find(|node| {
        node.running_flag(CLIENT_TLS).is_some()
            && node.running_flag("listen-peer-urls").is_some_and(|urls| is_https(urls))
    })?;
    desired.iter().any(lacks_tls).then(|| (
        format!("cannot turn off TLS in one step: the restarted members could not reach {}, whose peer port requires TLS", secure.name),
        "keep [tls], and first apply with `transition = true` in it, and with http in any peer URLs",
    ))
}

fn locks_manager_out(assessment: &Assessment<'_>) -> Option<(String, &'static str)> {
    let is_locked =
        |node: &NodeObservation| node.has_auth && node.loses_manager_user(assessment.spec);
    assessment.observation.nodes.iter().any(is_locked).then(|| (
        "authentication is enabled, and the manager's certificate would no longer name its etcd user".to_owned(),
        "set `user` and `password-file` under [auth]",
    ))
}

#[cfg(test)]
mod tests {
    use crate::{
        Fact, NoteKind,
        fixture::{PlanFixture, spec},
    };

    const OFF: &str = "";
    const BOTH: &str = "[tls]\nmode = 'managed'\ntransition = true";
    const ON: &str = "[tls]\nmode = 'managed'";

    /// A cluster whose members run with these tables, and the spec `desired`.
    fn cluster(running: &[&str], desired: &str) -> PlanFixture {
        let mut fixture = PlanFixture::healthy(running.len());
        let mut members = Vec::new();
        for (at, (name, tls)) in fixture.names().iter().zip(running).enumerate() {
            fixture.spec = spec(running.len(), tls);
            fixture.run(name);
            members.push(fixture.member_list().remove(at));
        }
        fixture.observation.members = Fact::Known(members);
        fixture.spec = spec(running.len(), desired);
        fixture
    }

    #[test]
    fn each_half_can_be_resumed_or_reverted_with_a_quorum() {
        for (from, to) in [(OFF, BOTH), (BOTH, ON), (ON, BOTH), (BOTH, OFF)] {
            for running in [[from, from, from], [from, to, from], [from, to, to], [to, from, to]] {
                let plan = cluster(&running, to).converge();
                let restarts = plan.steps.iter().filter_map(|it| it.action.restarted()).count();
                assert_eq!(restarts, running.iter().filter(|it| **it == from).count(), "{plan:?}");
                assert!(plan.notes.is_empty(), "{plan:?}");
                assert!(plan.steps.iter().all(|step| step.tolerance.during >= 0), "{plan:?}");
            }
        }
    }

    #[test]
    fn only_a_single_member_may_skip_the_transition() {
        for (from, to) in [(OFF, ON), (ON, OFF)] {
            for running in [[from, from, from], [BOTH, BOTH, from]] {
                let refusal = cluster(&running, to).converge().notes_of(NoteKind::Refused);
                assert!(refusal.contains("`transition = true`"), "{refusal}");
            }
            assert!(!cluster(&[from], to).converge().is_refused());
        }
        assert!(!cluster(&[OFF, ON, OFF], BOTH).converge().is_refused());
    }

    #[test]
    fn the_manager_needs_a_password_before_it_loses_its_certificate() {
        for (auth, is_refused) in [("", true), ("[auth]\nuser = 'r'\npassword-file = 'p'", false)] {
            let mut fixture = cluster(&[BOTH; 3], auth);
            fixture.observed_mut("n1").has_auth = true;
            assert_eq!(fixture.converge().is_refused(), is_refused);
        }
    }
}
