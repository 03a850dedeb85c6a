//! Refuses the etcd upgrades that etcd's upgrade notes describe as unsafe. Each refusal links to
//! its source.

use base::versions::{Release, Version};
use spec::Binary;

use crate::{
    action::Note,
    check::{
        CheckInput,
        versions::{refused, started, versions},
    },
    observation::{DataFormat, Member, NodeObservation},
};

const V3_5: Release = Release::V3_5;
const V3_6: Release = Release::V3_6;
const V3_7: Release = Release::V3_7;

const TO_3_5: &str = "https://etcd.io/docs/v3.5/upgrades/upgrade_3_5/";
const TO_3_6: &str = "https://etcd.io/docs/v3.6/upgrades/upgrade_3_6/";
const TO_3_7: &str = "https://etcd.io/docs/v3.7/upgrades/upgrade_3_7/";

/// The patch version that all members need before the first is upgraded.
struct Patch {
    to: Release,
    least: Version,
    harm: &'static str,
    source: &'static str,
}

const PATCHES: [Patch; 2] = [
    Patch {
        to: V3_6,
        least: Version { release: V3_5, patch: 32 },
        harm: "upgrading from a version before 3.5.32 may fail, demote voters or bring back removed members",
        source: TO_3_6,
    },
    Patch {
        to: V3_7,
        least: Version { release: V3_6, patch: 11 },
        harm: "versions before 3.6.11 may not work with 3.7",
        source: TO_3_7,
    },
];

/// Members on the previous release must have the patch version that the upgrade requires.
pub(crate) fn needed_patches_come_first(case: &CheckInput<'_>) -> Vec<Note> {
    let newest = upgraded(case).map(|(_, desired)| desired).max();
    let patch = PATCHES.iter().find(|patch| Some(patch.to) == newest.map(|it| it.release));
    let Some((Patch { to, least, harm, source }, desired)) = patch.zip(newest) else {
        return Vec::new();
    };
    let lacking: Vec<(&str, Version)> = versions(case)
        .filter(|(_, version)| version.release == least.release && version < least)
        .collect();
    if lacking.is_empty() {
        return Vec::new();
    }
    let named: Vec<String> =
        lacking.iter().map(|(name, version)| format!("{name} ({version})")).collect();
    let text =
        format!("cannot start etcd {desired} alongside {}: {harm} ({source})", named.join(", "));
    let remedy = if lacking.iter().any(|(name, _)| is_ours(case, name)) {
        format!(
            "upgrade etcd-manager and etcd-node on all hosts, apply with the version left at {}, then upgrade to {to}",
            least.release
        )
    } else if case.spec.update.skip_patch_check {
        return Vec::new();
    } else {
        format!(
            "first apply version {least} or a later {} to all nodes, then upgrade to {to}. If none is available, set `skip-patch-check = true` under [update] to accept the risk",
            least.release
        )
    };
    vec![refused(None, text, &remedy)]
}

/// 3.6 reads the members from the database and 3.5 from the v2 store. If the two differ, the upgrade
/// stops while it can still be rolled back.
pub(crate) fn upgraded_members_list_the_same_members(case: &CheckInput<'_>) -> Vec<Note> {
    let lists = |release: Release| {
        case.observation.nodes.iter().filter_map(move |node| {
            let members = node.compatibility.as_ref()?.members.as_ref()?;
            (node.version()?.release == release).then_some((node.name.as_str(), members))
        })
    };
    let continues = upgraded(case).any(|(_, desired)| desired.release == V3_6);
    let Some((old, expected)) = lists(V3_5).next().filter(|_| continues) else { return Vec::new() };
    let refusal = |(new, found): (&str, &Vec<Member>)| {
        let differences = [only_at(new, found, expected), only_at(old, expected, found)].concat();
        let text = format!(
            "the upgrade cannot continue, because etcd 3.6 and 3.5 list different members: {}",
            differences.join(", ")
        );
        let remedy = format!(
            "set `binary` and any `etcd-version` back and apply, then upgrade to {} or a later 3.5 before 3.6 ({TO_3_6})",
            PATCHES[0].least
        );
        (!differences.is_empty()).then(|| refused(None, text, &remedy))
    };
    lists(V3_6).filter_map(refusal).collect()
}

/// Describes the entries of `node`'s list that `other` lacks.
fn only_at(node: &str, own: &[Member], other: &[Member]) -> Vec<String> {
    let is_extra =
        |it: &&Member| !other.iter().any(|to| (to.id, to.learner) == (it.id, it.learner));
    let describe = |it: &Member| {
        let role = if it.learner { "learner" } else { "voter" };
        format!("{node} has the {role} {} {:?}", it.id, it.name)
    };
    own.iter().filter(is_extra).map(describe).collect()
}

/// Whether the node's data was written by `etcd-node`.
fn is_ours(case: &CheckInput<'_>, node: &str) -> bool {
    case.observation.node(node).and_then(NodeObservation::format) == Some(DataFormat::EtcdNode)
}

/// Whether the spec runs `etcd-node` for this node.
fn is_in_tree(case: &CheckInput<'_>, node: &str) -> bool {
    case.spec.node(node).is_some_and(|node| node.binary == Binary::InTree)
}

/// A 3.4 member stores an empty password, which admits anyone, when a user is added or changed
/// through upstream etcd 3.5. `etcd-node` sends the password in a form that 3.4 reads. An upgrade
/// that has already started is allowed to finish.
pub(crate) fn no_empty_passwords_on_the_way_to_3_5(case: &CheckInput<'_>) -> Vec<Note> {
    let has_auth = case.observation.nodes.iter().any(|node| node.has_auth);
    let running: Vec<(&NodeObservation, Version)> = case
        .observation
        .nodes
        .iter()
        .filter(|node| node.status.known().is_some())
        .filter_map(|node| Some((node, node.version()?)))
        .collect();
    let is_old = |version: &Version| version.release < V3_5;
    let is_started =
        running.iter().any(|(node, version)| !is_old(version) && !is_in_tree(case, &node.name));
    let is_alongside_old = |(node, desired): &(&NodeObservation, Version)| {
        let mut others = running.iter().filter(|(other, _)| other.name != node.name);
        !is_old(desired) && !node.is_program_ours && others.any(|(_, version)| is_old(version))
    };
    let Some((_, desired)) = upgraded(case).find(is_alongside_old) else { return Vec::new() };
    let text = format!(
        "cannot start etcd {desired} alongside 3.4 members while authentication is enabled: a \
         user added or changed during the upgrade would get an empty password on those members \
         ({TO_3_5})"
    );
    let remedy = "restrict access to the cluster's ports, run `etcd-manager ctl auth disable`, apply, and run `etcd-manager ctl auth enable` once all members are upgraded. Change no users in the meantime";
    if has_auth && !is_started { vec![refused(None, text, remedy)] } else { Vec::new() }
}

/// etcd 3.5 and later do not start with the `capnslog` logger.
pub(crate) fn no_log_form_that_is_gone(case: &CheckInput<'_>) -> Vec<Note> {
    let evaluate = |(node, desired): (&NodeObservation, Version)| {
        let logger = case.spec.node(&node.name)?.flags.get("logger")?;
        let text = format!("etcd {desired} does not start with `logger = {logger}` ({TO_3_5})");
        let remedy = "set `logger = \"zap\"` in the spec's flags, or remove the flag";
        (desired.release >= V3_5 && logger == "capnslog")
            .then(|| refused(Some(&node.name), text, remedy))
    };
    started(case).into_iter().filter_map(evaluate).collect()
}

/// The nodes that the plan starts on a newer release or for the first time, with their new
/// versions.
fn upgraded<'a>(case: &CheckInput<'a>) -> impl Iterator<Item = (&'a NodeObservation, Version)> {
    started(case)
        .into_iter()
        .filter(|(node, desired)| node.version().is_none_or(|last| last.release < desired.release))
}

#[cfg(test)]
mod tests {
    use spec::Binary;

    use crate::{
        action::NoteKind,
        fixture::PlanFixture,
        observation::{DataDir, Fact, Process},
    };

    /// Three nodes that run `running`, with a spec that asks for `desired`.
    fn fixture(running: &str, desired: &str) -> PlanFixture {
        let mut fixture = PlanFixture::healthy(3);
        for name in fixture.names() {
            fixture.status(&name).version = running.to_owned();
            fixture.observed_mut(&name).program = Fact::Known(desired.to_owned());
        }
        for node in &mut fixture.spec.nodes {
            node.binary = Binary::Path("/opt/etcd".into());
        }
        fixture
    }

    fn refusals(fixture: &PlanFixture) -> String {
        let notes = fixture.converge().notes;
        let refused = notes.into_iter().filter(|note| note.kind == NoteKind::Refused);
        refused.map(|note| note.to_string() + "\n").collect()
    }

    #[test]
    fn every_member_has_the_needed_patch_before_the_first_is_upgraded() {
        assert_eq!(refusals(&fixture("3.5.32", "3.6.14")), "");
        assert_eq!(refusals(&fixture("3.6.11", "3.7.1")), "");
        assert_eq!(refusals(&fixture("3.6.0", "3.6.14")), "", "within a release");
        let said = refusals(&fixture("3.5.31", "3.6.14"));
        assert!(said.contains("n1 (3.5.31), n2 (3.5.31)") && said.contains("version 3.5.32"));
        assert!(refusals(&fixture("3.6.10", "3.7.0")).contains("version 3.6.11"));
        let mut waived = fixture("3.5.16", "3.6.14");
        waived.spec.update.skip_patch_check = true;
        assert_eq!(refusals(&waived), "");
        let mut one = fixture("3.5.33", "3.6.14");
        one.status("n2").version = "3.5.1".to_owned();
        let said = refusals(&one);
        assert!(said.contains("alongside n2 (3.5.1): "), "{said}");
    }

    #[test]
    fn a_stopped_cluster_is_checked_by_its_last_version() {
        let mut fixture = fixture("3.5.1", "3.6.14");
        for name in fixture.names() {
            let observed = fixture.observed_mut(&name);
            observed.last_version = Some("3.5.1".to_owned());
            observed.status = Fact::Unknown("it does not run".to_owned());
            observed.process = Fact::Known(Process::Stopped { ended: None });
        }
        fixture.observation.members = Fact::Unknown("no member answers".to_owned());
        assert!(refusals(&fixture).contains("n1 (3.5.1)"));
        for name in fixture.names() {
            fixture.observed_mut(&name).data_dir = Fact::Known(DataDir::Empty);
        }
        assert!(!refusals(&fixture).contains("(3.5.1)"), "an empty member needs no patch");
    }

    #[test]
    fn a_member_that_was_upgraded_before_is_started_again() {
        let mut fixture = fixture("3.5.1", "3.6.14");
        for name in ["n1", "n2"] {
            fixture.observed_mut(name).program = Fact::Unknown("it was not asked".to_owned());
        }
        fixture.status("n3").version = "3.6.0".to_owned();
        assert!(!refusals(&fixture).contains("n3:"), "{}", refusals(&fixture));
    }

    #[test]
    fn a_rolling_upgrade_from_3_4_is_refused_with_authentication() {
        let mut fixture = fixture("3.4.23", "3.5.33");
        assert_eq!(refusals(&fixture), "");
        fixture.observed_mut("n2").has_auth = true;
        let said = refusals(&fixture);
        assert!(said.contains("empty password") && said.contains("ctl auth disable"), "{said}");
        for name in fixture.names() {
            fixture.observed_mut(&name).is_program_ours = true;
        }
        assert_eq!(refusals(&fixture), "", "etcd-node sends them the password");
        for name in fixture.names() {
            fixture.observed_mut(&name).is_program_ours = false;
        }
        fixture.status("n1").version = "3.5.33".to_owned();
        assert_eq!(refusals(&fixture), "", "half-way the end is near");
    }

    #[test]
    fn capnslog_is_refused_after_3_4() {
        let capnslog = |running, desired| {
            let mut fixture = fixture(running, desired);
            fixture.edit("logger", "capnslog");
            refusals(&fixture)
        };
        assert_eq!(capnslog("3.4.16", "3.4.23"), "");
        assert!(capnslog("3.4.23", "3.5.33").contains("logger = \"zap\""));
    }

    #[test]
    fn the_v2_api_must_be_disabled_before_3_6() {
        let mut fixture = fixture("3.5.33", "3.6.14");
        fixture.edit("enable-v2", "1");
        assert!(refusals(&fixture).contains("remove `enable-v2`"));
        fixture.edit("enable-v2", "false");
        assert_eq!(refusals(&fixture), "");
        let Fact::Known(Process::Running(run)) = &mut fixture.observed_mut("n1").process else {
            unreachable!("it runs")
        };
        run.launch.environment.insert("ETCD_ENABLE_V2".to_owned(), "true".to_owned());
        assert!(refusals(&fixture).contains("n1: it serves API v2"), "as it runs now");
    }
}
