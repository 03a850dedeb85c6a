//! Compares a spec with the applied revision: its changed settings, its risks and its base.

use std::collections::BTreeSet;

use serde::Serialize;
use spec::{
    BackupSpec, ClusterSpec, Loaded,
    redaction::REDACTED,
    settings::{self, SettingChange},
};

use crate::{
    action::Plan,
    observation::Observation,
    render, risks,
    view::{Mark, MissingBinary, PlanView, Risk},
};

pub(crate) const NO_STEPS: &str = "No node changes.\n";

/// The part of a plan that concerns the spec. Its fields extend the plan's JSON.
#[derive(Debug, Serialize)]
pub struct Review {
    /// The revision that the spec was compared with.
    revision: u64,
    /// Whether the cluster or the applied spec differs from the spec.
    changed: bool,
    protected: bool,
    /// The last fully applied revision, while a later change is rolled back.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rolled_back_to: Option<u64>,
    settings: Vec<MarkedChange>,
    pub risks: Vec<Risk>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub missing_binaries: Vec<MissingBinary>,
}

#[derive(Debug, Serialize)]
struct MarkedChange {
    #[serde(flatten)]
    change: SettingChange,
    mark: Option<Mark>,
}

impl Review {
    /// Without an `observation`, irreversible upgrades are not listed.
    #[must_use]
    pub fn new(
        revision: u64,
        applied: Option<&Loaded>,
        next: &Loaded,
        plan: &PlanView,
        observation: Option<&Observation>,
    ) -> Self {
        let current = applied.map(|it| &it.spec);
        let mut risks = Vec::new();
        if let Some(current) = current {
            risks = risks::destructive(current, &next.spec, plan);
            if let Some(observation) = observation {
                risks.extend(risks::irreversible(&next.spec, observation));
            }
        }
        let mut known = BTreeSet::new();
        risks.retain(|risk| known.insert(risk.text.clone()));
        let changes = applied.map_or_default(|it| settings::changes(it, next));
        let marked = |change: SettingChange| {
            let mark = risks.iter().find(|it| it.concerns(&change.key)).map(|it| it.mark);
            MarkedChange { change, mark }
        };
        let settings: Vec<MarkedChange> = changes.into_iter().map(marked).collect();
        let changed = !settings.is_empty() || !risks.is_empty() || !plan.is_converged();
        let protected = current.is_some_and(|it| it.running.protect);
        let (rolled_back_to, missing_binaries) = (None, Vec::new());
        Self { revision, changed, protected, rolled_back_to, settings, risks, missing_binaries }
    }

    /// Whether a secret changes, so that the plan's steps would show it.
    #[must_use]
    pub fn has_secrets(&self) -> bool {
        let mut values = self.settings.iter().flat_map(|it| [&it.change.from, &it.change.to]);
        values.any(|value| value.as_deref() == Some(REDACTED))
    }

    /// The text of `plan`, with the settings and the risks.
    #[must_use]
    pub fn text(&self, plan: &Plan) -> String {
        let converged = if self.has_settings() { NO_STEPS } else { render::CONVERGED };
        self.around(&render::text_with(plan, converged))
    }

    pub(crate) const fn has_settings(&self) -> bool {
        !self.settings.is_empty()
    }

    pub(crate) fn around(&self, steps: &str) -> String {
        let mut page = String::new();
        if self.has_settings() {
            page += "Changed settings:\n";
            page.extend(self.settings.iter().map(MarkedChange::line));
            page += "\n";
        }
        page += steps;
        if !self.risks.is_empty() {
            page += "\nRisks:\n";
            let line = |risk: &Risk| format!("  ! {}: {}\n", risk.mark.name(), risk.text);
            page.extend(self.risks.iter().map(line));
        }
        page.extend(self.missing_binaries.iter().map(|it| format!(
            "\nnote: {} must first be copied to the hosts of {}: run `etcd-manager apply --ssh root --copy FILE` with the release's .tar.gz or its `etcd`\n\
             note: the steps assume that it is etcd {}. `apply` checks its version, and the members' data, before the first step\n",
            it.path.display(),
            it.nodes.join(", "),
            it.assumed_version
        )));
        if self.settings.iter().any(|it| it.change.key.rsplit('.').next() == Some("extra-names")) {
            page += "note: `extra-names` changes the certificates only if `apply` has the CA or --offline-key\n";
        }
        page
    }

    /// The JSON of a plan, with the review's fields.
    #[must_use]
    pub fn json(&self, plan: &impl Serialize) -> String {
        let mut fields = match serde_json::to_value(plan) {
            Ok(serde_json::Value::Object(fields)) => fields,
            _ => serde_json::Map::new(),
        };
        if let Ok(serde_json::Value::Object(own)) = serde_json::to_value(self) {
            fields.extend(own);
        }
        format!("{:#}\n", serde_json::Value::Object(fields))
    }
}

impl MarkedChange {
    fn line(&self) -> String {
        let SettingChange { key, from, to, default } = &self.change;
        let sign = match (from, to) {
            (None, _) => '+',
            (_, None) => '-',
            _ => '~',
        };
        let unset = default.map_or_else(|| "unset".to_owned(), |it| format!("{it} (default)"));
        let (from, to) = (from.as_ref().unwrap_or(&unset), to.as_ref().unwrap_or(&unset));
        let mark = self.mark.map_or_default(|it| format!("  ({})", it.name()));
        format!("  {sign} {key}: {from} -> {to}{mark}\n")
    }
}

/// The phrases of the risks for which a script needs consent when `next` replaces `current`.
#[must_use]
pub fn unconfirmed(current: &ClusterSpec, next: &ClusterSpec, plan: PlanView) -> Vec<String> {
    let mut known = BTreeSet::new();
    let texts = risks::unconfirmed(current, next, plan).into_iter().map(|risk| risk.text);
    texts.filter(|text| known.insert(text.clone())).collect()
}

/// Whether `new` can delete a backup or a delta that `old` keeps.
#[must_use]
pub fn lowers_retention(old: &BackupSpec, new: &BackupSpec) -> bool {
    !risks::lowered_retention(old, new).is_empty()
}

/// The earlier revision to which `text` returns a setting, and which it resembles at least as much
/// as the `current` one. Settings that were rolled back do not count. `earlier` is ordered oldest
/// first.
pub fn older_base<'a>(
    text: &str,
    current: &str,
    earlier: impl Iterator<Item = (u64, &'a str)>,
    rolled_back_to: Option<u64>,
) -> Option<u64> {
    let earlier: Vec<_> = earlier.collect();
    let running = earlier.iter().find(|it| Some(it.0) == rolled_back_to);
    let mut failed = running.map_or_default(|it| settings::differing(it.1, current));
    failed.retain(|key| settings::needs_restart(key));
    let differing = |other: &str| &settings::differing(text, other) - &failed;
    let edits = differing(current);
    let candidates = earlier.iter().rev().map(|it| (it.0, differing(it.1)));
    candidates
        .filter(|(_, keys)| keys.len() <= edits.len() && *keys != edits)
        .min_by_key(|(_, keys)| keys.len())
        .map(|(revision, _)| revision)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        fixture::{PlanFixture, spec},
        observation::Fact,
    };

    const ONE: &str = "[cluster]\nname = 'c'\n[[node]]\nname = 'n1'\nhost = '10.0.0.1'\n";
    const N2: &str = "[[node]]\nname = 'n2'\nhost = '10.0.0.2'\n";
    const PROTECT: &str = "[apply]\nprotect = true\n";
    const TLS: &str = "[tls]\nmode = 'managed'\n";

    fn review(applied: &str, next: &str, plan: &str) -> Review {
        let load = |more: &str| spec::parse("/c.toml".as_ref(), &format!("{ONE}{more}")).unwrap();
        Review::new(1, Some(&load(applied)), &load(next), &PlanView::parse(plan), None)
    }

    fn asked(applied: &str, next: &str, plan: &str) -> usize {
        let parse = |more: &str| spec::parse("/c.toml".as_ref(), &format!("{ONE}{more}")).unwrap();
        unconfirmed(&parse(applied).spec, &parse(next).spec, PlanView::parse(plan)).len()
    }

    #[test]
    fn a_removal_is_marked_and_asks_but_an_addition_does_not() {
        for (both, more) in [("", N2), ("", TLS), ("", PROTECT), (TLS, "restrict-peers = true\n")] {
            let all = format!("{both}{more}");
            assert_eq!((asked(&all, both, "{}"), asked(both, &all, "{}")), (1, 0), "{more}");
            let removal = review(&all, both, "{}");
            assert!(removal.changed && removal.settings.iter().any(|it| it.mark.is_some()));
        }
        let off = "[backup]\nenabled = false\n";
        assert_eq!((asked("", off, "{}"), asked(off, "", "{}")), (1, 0));
        assert!(review("", off, "{}").settings[0].mark.is_some());
    }

    #[test]
    fn a_replacement_is_found_in_the_spec_or_in_the_plan() {
        assert_eq!(asked("", "incarnation = 2\n", "{}"), 1);
        let plan = r#"{"steps": [{"action": {"kind": "remove-member", "node": "n1"}}]}"#;
        assert_eq!(review("", "", plan).risks.len(), 1);
        assert_eq!(asked("", "", plan), 0, "a repair needs no second consent");
    }

    #[test]
    fn an_unchanged_spec_asks_only_about_effects_that_no_revision_shows() {
        let step = |change: &str| {
            format!(r#"{{"steps": [{{"action": {{"kind": "auth", "change": "{change}"}}}}]}}"#)
        };
        let changes = ["enable", "delete-user", "set-password", "revoke", "disable"];
        assert_eq!(changes.map(|it| asked("", "", &step(it))), [0, 0, 1, 1, 1]);
        // An agent of 1.3 does not ask about deleted backups.
        let count = r#"{"risks": [{"mark": "irreversible", "text": "deletes", "asks": false}]}"#;
        assert_eq!(asked("", "", count), 1);
    }

    #[test]
    fn losses_for_which_the_plan_has_no_step_ask_too() {
        for (applied, next) in [
            ("[backup]\nto = ['/a', '/b']", "[backup]\nto = '/a'"),
            ("[backup]\nto = '/a'", "[backup]\nto = '/a'\nmax-age = '2d'"),
            ("[[user]]\nname = 'u'\nlogin = 'password'", ""),
            ("[backup]\nto = '/a'", "[backup]\nto = '/a'\nverify = false"),
            ("[backup]\nto = '/a'", "[backup]\nto = '/a'\ndeltas = false"),
            ("[tls]\nmode = 'managed'\nrenew = true", TLS),
            (TLS, "[tls]\nmode = 'managed'\nclient-cert-auth = false"),
            ("", "[defaults.flags]\nunsafe-no-fsync = true"),
        ] {
            assert_eq!(asked(applied, next, "{}"), 1, "{applied}");
        }
    }

    #[test]
    fn one_way_changes_are_marked_until_they_are_made() {
        let is_marked = |from: &str, to: &str| {
            let mut fixture = PlanFixture::healthy(3);
            for name in fixture.names() {
                fixture.status(&name).version = from.to_owned();
                fixture.observed_mut(&name).program = Fact::Known(to.to_owned());
            }
            let next = spec(3, "[defaults]\nbinary = '/opt/etcd'\n");
            !risks::irreversible(&next, &fixture.observation).is_empty()
        };
        assert!(is_marked("3.7.5", "3.8.0") && is_marked("3.4.23", "3.5.21"));
        assert!(!is_marked("3.6.5", "3.7.5") && !is_marked("3.8.0", "3.8.1"));
    }

    #[test]
    fn any_change_of_who_can_read_the_ca_is_a_risk() {
        let with = |recipient: &str, include_ca: bool| {
            let text = format!("{ONE}[backup]\nto = '/b'");
            let mut spec = spec::parse("/c.toml".as_ref(), &text).unwrap().spec;
            let backup = spec.backup.as_mut().unwrap();
            (backup.recipients, backup.include_ca) = (vec![recipient.to_owned()], include_ca);
            spec
        };
        let counts = [with("a", true), with("a", false), with("b", true)]
            .map(|next| risks::destructive(&with("a", true), &next, &PlanView::default()).len());
        assert_eq!(counts, [0, 1, 2]);
    }

    #[test]
    fn only_a_setting_that_was_rolled_back_may_return() {
        let (flag, log) = ("[defaults.flags]\nmax-txn-ops = 1\n", "[log]\nkeep = 6\n");
        let current = format!("{ONE}{flag}{log}");
        let base = |it: &str, rolled_back_to| {
            older_base(&format!("{ONE}{it}"), &current, [(1, ONE)].into_iter(), rolled_back_to)
        };
        assert_eq!(base(log, None), Some(1), "a tie");
        assert_eq!(base(log, Some(1)), None);
        assert_eq!(base("", Some(1)), Some(1));
    }

    #[test]
    fn an_edited_old_copy_is_outdated_but_a_merge_is_not() {
        let current = format!("{ONE}[log]\nkeep = 6\n");
        let base =
            |it: &str| older_base(&format!("{ONE}{it}"), &current, [(1, ONE)].into_iter(), None);
        for older in ["", "# a comment\n", "zone = 'a'\n"] {
            assert_eq!(base(older), Some(1), "{older}");
        }
        for newer in ["[log]\nkeep = 6\n", "[log]\nkeep = 7\n", "zone = 'a'\n[log]\nkeep = 6\n"] {
            assert_eq!(base(newer), None, "{newer}");
        }
    }
}
