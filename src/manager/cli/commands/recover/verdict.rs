//! The verdict of `recover --lost` in plain words: what survives, what is lost, and what the operator confirms.

use agent::VoterClass;

use super::document::{Plan, Voter};

const WIDTH: usize = 80;
const LABEL_WIDTH: usize = 15;

/// The facts that a verdict is made of.
pub(super) struct Situation<'a> {
    pub(super) cluster: &'a str,
    pub(super) plan: &'a Plan,
    /// The hosts that the operator declares lost.
    pub(super) hosts: &'a [String],
    /// The host that starts a new control group, if one is needed.
    pub(super) successor: Option<&'a str>,
    /// The number of the recovery in progress.
    pub(super) in_progress: Option<u64>,
}

impl Situation<'_> {
    /// Whether the command would start a recovery of the cluster.
    pub(super) fn rebuilds(&self) -> bool {
        self.plan.recovers() && self.in_progress.is_none()
    }

    /// `acts`: whether the command can change anything in this situation.
    pub(super) fn text(&self, acts: bool) -> String {
        let plan = self.plan;
        let mut text = format!("{}\n\n", self.headline());
        let mut row = |label: &str, items: Vec<String>| text += &row(label, &items);
        if self.in_progress.is_none() {
            row("Survives:", self.survives());
            row("Declared lost:", self.declared_lost());
            row("Known lost:", self.known_lost());
            row("May be lost:", self.may_be_lost());
        }
        if acts {
            row("You confirm:", self.confirms());
            row("Plan:", self.steps());
        }
        let unread = plan
            .unread_sources
            .iter()
            .filter(|it| !self.hosts.iter().any(|host| it.contains(&format!("{host}:"))));
        let unread = unread.map(|it| format!("Backups were not read: {it}"));
        let stopped = plan.stopped_attempt.map(|id| {
            format!("Recovery {id} stopped at a problem in the backups, which only a new attempt can check again. See `etcd-manager report {id}`.")
        });
        let left_out = plan.left_out.iter().map(|it| format!("Joins later as a new member: {it}"));
        let warnings = plan.blockers().into_iter().chain(plan.sources_unused.clone());
        let warnings = warnings.chain(plan.warnings.clone());
        row("Warning:", warnings.chain(stopped).chain(unread).chain(left_out).collect());
        if !acts {
            row("Blocked:", plan.missing.clone());
            row("Do one of:", plan.unblocked_by.clone());
        }
        text
    }

    fn headline(&self) -> String {
        let outlook =
            if self.plan.recovers() { "can be recovered" } else { "cannot be recovered yet" };
        let state = match (self.in_progress, self.plan.verdict.as_str()) {
            (Some(id), _) => format!("is being recovered (recovery {id})"),
            (_, "serves") if self.successor.is_some() => {
                "is serving, but its agents have lost their quorum".to_owned()
            }
            (_, "serves") => "has a quorum, and needs no recovery".to_owned(),
            (_, "restart") => "is down, but enough data may be intact to restart it".to_owned(),
            // R21: only the operator knows that this majority does not serve.
            _ if self.declared_lost().len() * 2 > self.plan.voters.len() => format!(
                "may still be serving on hosts that cannot be reached from here.\nIf they are off, it has lost its quorum, and {outlook}"
            ),
            _ => format!("has lost its quorum, and {outlook}"),
        };
        format!("Cluster {} {state}.", self.cluster)
    }

    fn is_off(&self, voter: &Voter) -> bool {
        self.hosts.contains(&voter.host)
    }

    fn survives(&self) -> Vec<String> {
        let plan = self.plan;
        let live = plan.voters.iter().filter(|voter| VoterClass::Live.is(&voter.class));
        let live: Vec<String> = live.map(node_and_host).collect();
        let nodes = if live.is_empty() {
            "No member is known to have intact data.".to_owned()
        } else {
            format!("The data of {}.", live.join(", "))
        };
        let writes = match (&plan.snapshot, plan.revision()) {
            _ if plan.serves() => None,
            (Some(snapshot), _) => Some(format!("The snapshot {snapshot}")),
            (None, Some(revision)) if Some(revision) > plan.seed_revision => {
                Some(format!("With backups and deltas, every write up to revision {revision}."))
            }
            (None, revision) => revision.map(|it| format!("Every write up to revision {it}.")),
        };
        [nodes].into_iter().chain(writes).collect()
    }

    fn declared_lost(&self) -> Vec<String> {
        let off = self.plan.voters.iter().filter(|voter| self.is_off(voter));
        off.map(|voter| format!("{}, with its host.", node_and_host(voter))).collect()
    }

    fn known_lost(&self) -> Vec<String> {
        let lost =
            self.plan.voters.iter().filter(|it| VoterClass::Lost.is(&it.class) && !self.is_off(it));
        let mut items: Vec<String> =
            lost.map(|it| format!("The data of {}: {}.", node_and_host(it), it.reason)).collect();
        match self.plan.known_lost() {
            Some((first, last)) => items.push(format!(
                "Revisions {first} to {last}, unless the end of the surviving log holds them."
            )),
            None if self.plan.revision().is_some() => {
                items.push("No write is known to be lost.".to_owned());
            }
            None => {}
        }
        items
    }

    fn may_be_lost(&self) -> Vec<String> {
        let plan = self.plan;
        let writes = match plan.bound() {
            // An earlier run may have finished without its client, and lost writes.
            _ if plan.serves() && plan.replaces > 1 => "Nothing more. `etcd-manager report` shows what the last recovery or restore lost.".to_owned(),
            _ if plan.serves() => "No writes.".to_owned(),
            _ if !plan.recovers() => "Not known yet.".to_owned(),
            _ if plan.snapshot.is_some() => "Every write after the snapshot.".to_owned(),
            Some(0) => "No writes.".to_owned(),
            Some(entries) => format!(
                "The last writes, if only the lost nodes had them: at most {entries} log entries. This is a bound, not a count."
            ),
            None => "The last writes, if only the lost nodes had them, including changes to users and roles. Their number is unknown.".to_owned(),
        };
        let is_open = |it: &&Voter| {
            !VoterClass::Live.is(&it.class) && !VoterClass::Lost.is(&it.class) && !self.is_off(it)
        };
        let open = plan.voters.iter().filter(is_open);
        let open = open.map(|voter| format!("{}: {}.", node_and_host(voter), voter.reason));
        [writes].into_iter().chain(open).collect()
    }

    fn confirms(&self) -> Vec<String> {
        let off = (!self.hosts.is_empty()).then(|| {
            let (is, it) = if self.hosts.len() == 1 { ("is", "it boots") } else { ("are", "they boot") };
            format!(
                "{} {is} permanently off, and will be wiped before {it} again. Otherwise two clusters may serve clients.",
                self.hosts.join(" and ")
            )
        });
        let state =
            self.successor.map(|_| "No lost agent's state directory will be restored.".to_owned());
        let loss =
            self.rebuilds().then(|| "You accept the loss above. This cannot be undone.".to_owned());
        off.into_iter().chain(state).chain(self.plan.assumption.clone()).chain(loss).collect()
    }

    fn steps(&self) -> Vec<String> {
        let group = self.successor.map(|host| format!("Start a new control group on {host}."));
        let cluster = match (self.in_progress, &self.plan.seed) {
            (Some(id), _) => format!("Continue recovery {id}."),
            _ if self.plan.serves() => "No node is stopped, and no data is changed.".to_owned(),
            _ if !self.plan.recovers() => "Then check the cluster again.".to_owned(),
            (None, seed) => format!(
                "Stop the remaining nodes, archive their data, and rebuild the cluster from {} with a new cluster ID.",
                seed.as_deref().unwrap_or("the snapshot")
            ),
        };
        group.into_iter().chain([cluster]).collect()
    }
}

fn node_and_host(Voter { node, host, .. }: &Voter) -> String {
    if host.is_empty() { node.clone() } else { format!("{node} on {host}") }
}

/// A label and its items, each starting on a new line. Text in backticks is not wrapped, so that it can be copied.
fn row(label: &str, items: &[String]) -> String {
    let (mut text, mut label) = (String::new(), label);
    for item in items {
        let mut line = format!("{label:<0$}", LABEL_WIDTH - 1);
        label = "";
        let mut is_quoted = false;
        let is_break = |letter| {
            is_quoted ^= letter == '`';
            letter == ' ' && !is_quoted
        };
        for word in item.split(is_break) {
            if line.len() >= LABEL_WIDTH && line.len() + 1 + word.len() > WIDTH {
                text.extend([line.as_str(), "\n"]);
                line = " ".repeat(LABEL_WIDTH - 1);
            }
            line.extend([" ", word]);
        }
        text.extend([line.as_str(), "\n"]);
    }
    text
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::{super::document::tests::plan, *};

    fn text(changes: &Value, acts: bool) -> String {
        let (plan, hosts) = (&plan(changes), &["h1".to_owned()]);
        Situation { cluster: "prod", plan, hosts, successor: Some("h3"), in_progress: None }
            .text(acts)
    }

    #[test]
    fn the_verdict_separates_what_survives_from_known_and_possible_loss() {
        let text = text(&json!({ "expected_revision": 60, "highest_revision": 70 }), true);
        let parts = [
            "Survives:      The data of n3 on h3",
            "up to revision 60",
            "Declared lost: n1 on h1",
            "Known lost:    The data of n2 on h2",
            "Revisions 61 to 70",
            "May be lost:",
            "at most 100",
            "You confirm:   h1 is permanently off",
            "control group on h3",
        ];
        let positions = parts.map(|part| text.find(part));
        assert!(positions[0].is_some() && positions.is_sorted(), "{positions:?}: {text}");
        assert!(text.lines().all(|line| line.len() <= WIDTH), "{text}");
    }

    #[test]
    fn a_majority_that_is_only_declared_lost_may_be_serving_r21() {
        let (plan, all) = (&plan(&json!({})), ["h1".to_owned(), "h2".to_owned()]);
        for (hosts, may_serve) in [(&all[..1], false), (&all[..], true)] {
            let situation =
                Situation { cluster: "prod", plan, hosts, successor: None, in_progress: None };
            assert_eq!(situation.headline().contains("may still be serving"), may_serve);
        }
    }

    #[test]
    fn a_serving_cluster_is_not_rebuilt_and_a_blocked_one_gets_advice() {
        let serving = text(&json!({ "verdict": "serves" }), true);
        assert!(!serving.contains("rebuild") && !serving.contains("accept"), "{serving}");
        let advice = "if h2 is permanently lost, power it off and add `--lost h2`";
        let blocked = text(&json!({ "verdict": "wait", "unblocked_by": [advice] }), false);
        assert!(blocked.contains("`--lost h2`") && !blocked.contains("You confirm"), "{blocked}");
    }
}
