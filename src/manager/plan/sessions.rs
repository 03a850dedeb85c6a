//! Notes on how a plan affects the logins of connected clients. They apply only
//! while authentication is enabled.

use crate::{
    action::Plan,
    observation::{DataFormat, NodeObservation, Observation},
};

/// A note if the plan restarts stock members that have simple tokens.
#[must_use]
pub fn lost_logins(plan: &Plan, observation: &Observation) -> Option<String> {
    let names = names(observation, |node| {
        (node.format() == Some(DataFormat::Stock) || node.changes_format())
            && node.running_flag("auth-token").is_none_or(|kind| kind.starts_with("simple"))
            && plan.steps.iter().any(|step| step.action.restarted() == Some(node.name.as_str()))
    })?;
    Some(format!(
        "note: clients that use a password must log in again on {names}, because stock etcd keeps no tokens across a restart (docs/access/authentication.md)\n"
    ))
}

/// Lists the matching nodes. `None` if there are none.
fn names(observation: &Observation, matches: impl Fn(&NodeObservation) -> bool) -> Option<String> {
    let nodes = &observation.nodes;
    let names = Vec::from_iter(nodes.iter().filter(|it| matches(it)).map(|it| it.name.as_str()));
    (!names.is_empty()).then(|| names.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{fixture::PlanFixture, observation::Compatibility};

    #[test]
    fn only_stock_members_are_named() {
        let mut fixture = PlanFixture::healthy(3);
        let idle = fixture.converge();
        fixture.edit("max-txn-ops", "256");
        let restarts = fixture.converge();
        for node in &mut fixture.observation.nodes {
            let format = if node.name == "n2" { DataFormat::Stock } else { DataFormat::EtcdNode };
            node.is_program_ours = format == DataFormat::EtcdNode;
            node.compatibility = Some(Compatibility { format: Some(format), ..Default::default() });
        }
        let observation = &fixture.observation;
        assert!(lost_logins(&restarts, observation).unwrap().contains("on n2, because"));
        assert_eq!(lost_logins(&idle, observation), None);
    }
}
