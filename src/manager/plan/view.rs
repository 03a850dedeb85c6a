//! A typed view of a plan's JSON. The agent may be a newer build, so unknown fields and kinds are
//! accepted.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::{action::Plan, render};

/// The parts of a plan on which commands base decisions.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct PlanView {
    steps: Vec<Step>,
    pub notes: Vec<Note>,
    /// `None` in the plan of an older agent, which also lacks the following fields.
    pub revision: Option<u64>,
    pub changed: bool,
    pub rolled_back_to: Option<u64>,
    pub risks: Vec<Risk>,
    pub missing_binaries: Vec<MissingBinary>,
}

/// A binary that has to be copied to the hosts before the steps can run.
#[derive(Debug, Serialize, Deserialize)]
pub struct MissingBinary {
    pub path: PathBuf,
    /// The nodes whose hosts lack it, or do not allow it.
    pub nodes: Vec<String>,
    /// The version that the steps were planned for.
    pub assumed_version: String,
}

/// An effect of a spec that loses something, or that cannot be undone.
#[derive(Debug, Serialize, Deserialize)]
pub struct Risk {
    pub mark: Mark,
    /// A phrase that starts with a verb.
    pub text: String,
    /// Always true. It remains a field of the plan's JSON.
    asks: bool,
    /// The key or table that causes it; empty if there is no single one.
    #[serde(skip)]
    pub(crate) setting: String,
}

impl Risk {
    #[must_use]
    pub fn destructive(setting: impl Into<String>, text: impl Into<String>) -> Self {
        Self { mark: Mark::Destructive, text: text.into(), asks: true, setting: setting.into() }
    }

    #[must_use]
    pub const fn irreversible(text: String) -> Self {
        Self { mark: Mark::Irreversible, text, asks: true, setting: String::new() }
    }

    pub(crate) fn concerns(&self, key: &str) -> bool {
        key.strip_prefix(&self.setting).is_some_and(|it| it.is_empty() || it.starts_with('.'))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Mark {
    Irreversible,
    #[serde(other)]
    Destructive,
}

impl Mark {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Irreversible => "irreversible",
            Self::Destructive => "destructive",
        }
    }
}

#[derive(Debug, Deserialize)]
struct Step {
    action: Action,
}

#[derive(Debug, Deserialize)]
struct Action {
    kind: ActionKind,
    node: Option<String>,
    /// The kind of a change of users and roles, and the names that it concerns.
    change: Option<String>,
    user: Option<String>,
    role: Option<String>,
}

#[derive(Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum ActionKind {
    RemoveMember,
    Auth,
    AwaitHealthy,
    #[serde(other)]
    Other,
}

#[derive(Debug, Deserialize)]
pub struct Note {
    kind: NoteKind,
    /// The number of the safety rule behind the note.
    pub rule: Option<u64>,
    pub node: Option<String>,
    pub text: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NoteKind {
    Blocked,
    Wait,
    Drift,
    #[serde(other)]
    Other,
}

impl PlanView {
    /// Parses a plan. Text that is not a plan yields an empty view.
    pub fn parse(json: &str) -> Self {
        serde_json::from_str(json).unwrap_or_default()
    }

    pub fn of(plan: &Plan) -> Self {
        Self::parse(&render::json(plan))
    }

    pub(crate) fn is_converged(&self) -> bool {
        self.steps.is_empty() && self.notes.iter().all(|note| note.kind == NoteKind::Drift)
    }

    /// The nodes whose members the plan removes.
    pub fn removed_members(&self) -> impl Iterator<Item = &str> {
        let removals =
            self.steps.iter().filter(|step| step.action.kind == ActionKind::RemoveMember);
        removals.filter_map(|step| step.action.node.as_deref())
    }

    /// The kind of each change of users and roles, with its user or else its role.
    pub fn account_changes(&self) -> impl Iterator<Item = (&str, &str)> {
        self.steps.iter().filter_map(|Step { action }| {
            let name = action.user.as_deref().or(action.role.as_deref());
            Some((action.change.as_deref()?, name.unwrap_or_default()))
        })
    }

    /// Whether the plan waits for some node, and changes nothing but users and roles.
    pub fn only_awaits_nodes(&self) -> bool {
        let steps =
            self.steps.iter().map(|it| &it.action.kind).filter(|it| **it != ActionKind::Auth);
        let notes = self.notes.iter().filter(|note| note.kind != NoteKind::Drift);
        let waits = steps
            .map(|kind| *kind == ActionKind::AwaitHealthy)
            .chain(notes.map(|note| note.node.is_some() && note.kind != NoteKind::Other));
        waits.min() == Some(true)
    }

    /// Whether the plan has work or obstacles, but none for the cluster as a whole.
    pub fn concerns_only_nodes(&self) -> bool {
        let mut obstacles =
            self.notes.iter().filter(|it| matches!(it.kind, NoteKind::Blocked | NoteKind::Wait));
        (!self.steps.is_empty() || obstacles.clone().next().is_some())
            && obstacles.all(|it| it.node.is_some())
    }

    /// Whether this node is blocked and the plan has no step for it.
    pub fn is_stuck(&self, node: &str) -> bool {
        let node = Some(node);
        self.notes.iter().any(|note| note.kind == NoteKind::Blocked && note.node.as_deref() == node)
            && !self.steps.iter().any(|step| step.action.node.as_deref() == node)
    }

    pub fn has(&self, kind: NoteKind) -> bool {
        self.notes.iter().any(|note| note.kind == kind)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_kinds_do_not_hide_the_rest_of_a_plan() {
        let view = PlanView::parse(
            r#"{"steps": [{"action": {"kind": "future", "node": "n1", "extra": 1}},
                          {"action": {"kind": "future"}},
                          {"action": {"kind": "remove-member", "node": "n2"}}],
                "notes": [{"kind": "future", "rule": null, "node": null, "text": ""},
                          {"kind": "blocked", "rule": 99, "node": "n1", "text": ""},
                          {"kind": "blocked", "node": "n3", "text": ""}]}"#,
        );
        assert_eq!(Vec::from_iter(view.removed_members()), ["n2"]);
        assert!(view.is_stuck("n3"));
        assert!(!view.is_stuck("n1"));
        assert!(!view.has(NoteKind::Wait));
    }
}
