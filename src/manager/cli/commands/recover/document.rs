//! The agent's recovery plan as the command line reads it, and the limits that an operator's consent puts on it (R18).

use agent::{Conclusion, LossView};
use lineage::Objection;
use ops::outcome::Failure;
use serde::Deserialize;
use serde_json::Value;

/// The value of `--accept-loss`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AcceptedLoss {
    /// At most this many log entries.
    Entries(u64),
    /// Any loss, even an unknown one.
    Any,
}

/// The document of `recover --dry-run --output json` (docs/operations/recovery.md).
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(super) struct Plan {
    pub(super) cluster: String,
    pub(super) replaces: u64,
    pub(super) voters: Vec<Voter>,
    pub(super) verdict: String,
    pub(super) seed: Option<String>,
    pub(super) seed_revision: Option<i64>,
    pub(super) snapshot: Option<String>,
    pub(super) loss: Option<LossView>,
    pub(super) missing: Vec<String>,
    pub(super) left_out: Vec<String>,
    pub(super) unblocked_by: Vec<String>,
    pub(super) sources: Vec<Value>,
    pub(super) unread_sources: Vec<String>,
    pub(super) sources_unused: Option<String>,
    pub(super) expected_revision: Option<i64>,
    pub(super) highest_revision: Option<i64>,
    /// Not parsed, because a newer agent may know more kinds.
    pub(super) objections: Vec<Value>,
    pub(super) stopped_attempt: Option<u64>,
    pub(super) warnings: Vec<String>,
    pub(super) assumption: Option<String>,
}

#[derive(Debug, Clone, Deserialize)]
pub(super) struct Voter {
    pub(super) node: String,
    pub(super) host: String,
    pub(super) class: String,
    pub(super) reason: String,
}

/// The kinds of [`Objection`] that affect a limit.
#[derive(Debug, PartialEq, Eq, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
enum ObjectionKind {
    Gap,
    AccessControl,
    #[serde(other)]
    Other,
}

impl ObjectionKind {
    fn of(objection: &Value) -> Self {
        Self::deserialize(objection).unwrap_or(Self::Other)
    }
}

impl Plan {
    pub(super) fn parse(json: &str) -> Result<Self, Failure> {
        serde_json::from_str(json).map_err(|error| {
            Failure::failed(format!("cannot parse the agent's recovery plan: {error}"))
        })
    }

    /// Whether a recovery is needed and can start.
    pub(super) fn recovers(&self) -> bool {
        [Conclusion::Choose, Conclusion::Adopt].iter().any(|it| it.is(&self.verdict))
    }

    pub(super) fn serves(&self) -> bool {
        Conclusion::Serves.is(&self.verdict)
    }

    /// The bound on the loss in log entries, if there is one.
    pub(super) fn bound(&self) -> Option<u64> {
        self.loss.and_then(|loss| loss.entries)
    }

    /// The revision that the recovered cluster is expected to start from.
    pub(super) fn revision(&self) -> Option<i64> {
        self.expected_revision.or(self.seed_revision)
    }

    /// The first and last revision that are known to have been committed, and are not expected to be recovered.
    pub(super) fn known_lost(&self) -> Option<(i64, i64)> {
        let (revision, highest) = self.revision().zip(self.highest_revision)?;
        (highest > revision).then_some((revision + 1, highest))
    }

    /// The objections at which a manual recovery stops, as text.
    pub(super) fn blockers(&self) -> Vec<String> {
        let text = |it: &Value| {
            Objection::deserialize(it).map_or_else(|_| it.to_string(), |it| it.to_string())
        };
        self.objections
            .iter()
            .filter(|it| ObjectionKind::of(it) != ObjectionKind::Gap)
            .map(text)
            .collect()
    }

    /// The limit to send for `--yes --accept-loss`, where `None` is no limit.
    ///
    /// # Errors
    /// The reason why `accepted` is too little.
    pub(super) fn limit_for(&self, accepted: AcceptedLoss) -> Result<Option<u64>, String> {
        let AcceptedLoss::Entries(accepted) = accepted else { return Ok(None) };
        // No number of entries covers a lost change to access control.
        if self.objections.iter().any(|it| ObjectionKind::of(it) == ObjectionKind::AccessControl) {
            return Err("a change to users, roles or authentication may be lost".to_owned());
        }
        match self.bound() {
            Some(loss) if loss <= accepted => Ok(Some(accepted)),
            Some(loss) => Err(format!("up to {loss} log entries may be lost")),
            None => Err("the amount of data loss is unknown".to_owned()),
        }
    }

    /// The limit to send after a confirmation at a terminal. It covers the loss that was shown, and never overrides an objection.
    ///
    /// # Errors
    /// The objections at which the recovery would stop.
    pub(super) fn limit_at_terminal(&self) -> Result<Option<u64>, String> {
        let blockers = self.blockers();
        if !blockers.is_empty() {
            let blockers = blockers.join("; ");
            return Err(format!(
                "{blockers}. See \"Objections\" in docs/operations/recovery.md for remedies"
            ));
        }
        // Only a recovery that reads backups can raise an objection.
        let reads_backups = self.seed.is_some()
            && self.sources_unused.is_none()
            && !(self.sources.is_empty() && self.unread_sources.is_empty());
        Ok(self.bound().or_else(|| reads_backups.then_some(control::recovery::ANY_AMOUNT)))
    }

    /// The smallest value of `--accept-loss` that covers this plan.
    pub(super) fn enough(&self) -> String {
        let bound = self.bound().filter(|_| self.blockers().is_empty());
        bound.map_or_else(|| "any".to_owned(), |loss| loss.to_string())
    }

    /// Whether this plan loses no more than the one that an operator has confirmed.
    pub(super) fn is_within(&self, confirmed: &Self) -> bool {
        let last_lost = |plan: &Self| plan.known_lost().map(|(_, last)| last);
        self.recovers()
            && confirmed.recovers()
            && (&self.cluster, self.replaces) == (&confirmed.cluster, confirmed.replaces)
            && self.snapshot == confirmed.snapshot
            && self.revision() >= confirmed.revision()
            && last_lost(self) <= last_lost(confirmed)
            && confirmed.bound().is_none_or(|most| self.bound().is_some_and(|it| it <= most))
            && self.left_out.len() <= confirmed.left_out.len()
    }
}

#[cfg(test)]
pub(super) mod tests {
    use serde_json::json;

    use super::*;

    /// A recovery from n3 at revision 50 with a bound of 100 entries, and then `changes`.
    pub(in crate::commands::recover) fn plan(changes: &Value) -> Plan {
        let voter = |number: u8, class: &str| json!({ "node": format!("n{number}"), "host": format!("h{number}"), "class": class, "reason": "why" });
        let mut plan = json!({
            "voters": [voter(1, "FENCED"), voter(2, "LOST"), voter(3, "LIVE")],
            "verdict": "choose", "seed": "n3", "seed_revision": 50, "highest_revision": 50,
            "loss": { "kind": "at-most", "entries": 100 },
        });
        for (key, value) in changes.as_object().unwrap() {
            plan[key] = value.clone();
        }
        Plan::parse(&plan.to_string()).unwrap()
    }

    #[test]
    fn a_confirmation_at_a_terminal_never_overrides_an_objection() {
        assert_eq!(plan(&json!({})).limit_at_terminal(), Ok(Some(100)));
        let gap = plan(&json!({ "objections": [{ "kind": "gap", "after": 50, "highest": 60 }] }));
        assert_eq!(gap.limit_at_terminal(), Ok(Some(100)));
        for kind in ["access-control", "unusable", "of-a-newer-agent"] {
            let objected = plan(&json!({ "objections": [{ "kind": kind }] }));
            assert!(objected.limit_at_terminal().is_err(), "{kind}");
            assert_eq!(objected.enough(), "any");
            assert_eq!(objected.limit_for(AcceptedLoss::Any), Ok(None));
        }
        let unbounded = plan(&json!({ "loss": { "kind": "unknown" }, "sources": [{}] }));
        assert_eq!(unbounded.limit_at_terminal(), Ok(Some(control::recovery::ANY_AMOUNT)));
    }

    #[test]
    fn a_number_of_entries_covers_only_a_bounded_loss_of_data() {
        let limit = |changes, entries| plan(&changes).limit_for(AcceptedLoss::Entries(entries));
        assert_eq!(limit(json!({}), 100), Ok(Some(100)));
        assert!(limit(json!({}), 99).is_err());
        assert!(limit(json!({ "loss": { "kind": "unknown" } }), u64::MAX).is_err());
        assert!(limit(json!({ "objections": [{ "kind": "access-control" }] }), 100).is_err());
    }

    #[test]
    fn a_plan_that_got_worse_is_not_covered_by_the_confirmation() {
        let confirmed = plan(&json!({}));
        for same_or_better in
            [json!({}), json!({ "expected_revision": 60 }), json!({ "seed": "n2" })]
        {
            assert!(plan(&same_or_better).is_within(&confirmed), "{same_or_better}");
        }
        for worse in [
            json!({ "loss": { "kind": "at-most", "entries": 101 } }),
            json!({ "loss": { "kind": "unknown" } }),
            json!({ "seed_revision": 49, "highest_revision": 49 }),
            json!({ "highest_revision": 51 }),
            json!({ "replaces": 2 }),
            json!({ "snapshot": "/backup.db" }),
            json!({ "left_out": ["n2: its disk is full"] }),
            json!({ "verdict": "wait" }),
        ] {
            assert!(!plan(&worse).is_within(&confirmed), "{worse}");
        }
        assert!(!confirmed.is_within(&plan(&json!({ "verdict": "serves" }))));
    }
}
