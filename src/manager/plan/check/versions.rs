//! etcd's version rules: upgrade one minor version at a time, never run below the cluster version,
//! and never switch to a binary of unknown version.

use base::versions::{Release, Version};
use spec::Binary;

use crate::{
    action::{Action, Note, NoteKind},
    assessment::other_format,
    check::{CheckInput, conversions},
    downgrade,
    known_faults::is_unsound,
    observation::{DataDir, Fact, NodeObservation, Process},
    release::note,
};

/// Before a node is restarted with another binary or user, that binary must have reported its
/// version when run as that user.
pub(crate) fn a_new_program_is_known_before_it_is_started(case: &CheckInput<'_>) -> Vec<Note> {
    let changed = |node: &NodeObservation| {
        let desired = case.spec.node(&node.name)?.binary.resolve(&case.observation.manager);
        let Process::Running(run) = node.process.known()? else { return None };
        Some(
            run.launch.binary != desired
                || run.is_binary_replaced
                || run.launch.user != case.spec.user,
        )
    };
    let restarted = case.actions().filter_map(|action| case.observation.node(action.restarted()?));
    restarted
        .filter(|node| changed(node) == Some(true))
        .filter_map(|node| {
            let Fact::Unknown(reason) = &node.program else { return None };
            let text = format!("its new binary cannot be run: {reason}");
            Some(refused(
                Some(&node.name),
                text,
                "set `binary` to the path of an etcd that supports `--version`, or remove it for the bundled `etcd-node`; check that `user` can run it, then apply again",
            ))
        })
        .collect()
}

/// An existing cluster on such a version keeps running, so that it can be upgraded.
pub(crate) fn no_new_cluster_on_an_unsound_version(case: &CheckInput<'_>) -> Vec<Note> {
    if !case.actions().any(|action| matches!(action, Action::Bootstrap { .. })) {
        return Vec::new();
    }
    let evaluate = |node: &NodeObservation| {
        let version = node.program.known().filter(|version| is_unsound(version))?;
        let text = format!(
            "cannot form a cluster on etcd {version}, whose members can become inconsistent after a crash"
        );
        let remedy = "set `binary` to the latest patch release of etcd 3.5, or remove it for the bundled `etcd-node`, then apply again";
        Some(refused(Some(&node.name), text, remedy))
    };
    case.observation.nodes.iter().filter_map(evaluate).collect()
}

/// etcd upgrades one minor version at a time.
pub(crate) fn one_minor_version_at_a_time(case: &CheckInput<'_>) -> Vec<Note> {
    let Some(oldest) = oldest(case) else { return Vec::new() };
    let next = Release { minor: oldest.minor + 1, ..oldest };
    let evaluate = |(node, desired): (&NodeObservation, Version)| {
        let desired = desired.release;
        let text = format!(
            "cannot run etcd {desired} in a {oldest} cluster: etcd upgrades one minor version at a time"
        );
        let remedy = format!("upgrade to {next} first, then to this version");
        // A cluster of 3.3 is converted as a whole, which has its own rule.
        let is_converted = node.is_program_ours && desired == Release::V3_5;
        (desired > next && !is_converted).then(|| refused(Some(&node.name), text, &remedy))
    };
    started(case).into_iter().filter_map(evaluate).collect()
}

/// A member older than the cluster version refuses to start and may be unable to read its data. The
/// cluster version is that of the oldest member, so a rollback is possible until all members have
/// been upgraded. After that, only the downgrade protocol lowers it.
pub(crate) fn no_program_older_than_the_cluster(case: &CheckInput<'_>) -> Vec<Note> {
    let Some(oldest) = case.observation.oldest_release() else { return Vec::new() };
    let enabled =
        case.actions().fold(case.observation.downgrade_target(), |enabled, action| match action {
            Action::EnableDowngrade { to } => Release::parse(to),
            Action::CancelDowngrade => None,
            _ => enabled,
        });
    let evaluate = |(node, desired): (&NodeObservation, Version)| {
        let desired = desired.release;
        // `etcd_version` refuses such a switch, and names the route.
        let is_switch = node.changes_format() && (node.is_program_ours || oldest > Release::V3_5);
        // A learner starts on the cluster's release instead.
        let is_promoted = |action: &Action| matches!(action, Action::Promote { node: name } if *name == node.name);
        let rejoins = case.actions().any(is_promoted)
            && downgrade::current_launch(case.observation, &node.name).is_some();
        if desired >= oldest || enabled == Some(desired) || is_switch || rejoins {
            return None;
        }
        let (text, remedy) = downgrade::unsupported(oldest, desired).unwrap_or_else(|| {
            (
                format!("cannot start {desired} below the cluster version {oldest} before a downgrade is enabled"),
                format!("start all nodes on {oldest}, reinstalling it if it was replaced; then change `binary` and run `etcd-manager apply`"),
            )
        });
        Some(refused(Some(&node.name), text, &remedy))
    };
    started(case).into_iter().filter_map(evaluate).collect()
}

/// Stock etcd and `etcd-node` are never started on each other's data before it is converted.
pub(crate) fn no_program_starts_on_the_other_format(case: &CheckInput<'_>) -> Vec<Note> {
    let in_tree = Binary::InTree.resolve(&case.observation.manager);
    let restarted: Vec<&str> = case.actions().filter_map(Action::restarted).collect();
    let converted = conversions::converted(case);
    let evaluate = |name: &str| {
        let node = case.observation.node(name).filter(|_| !converted.contains(name))?;
        let running = match node.process.known()? {
            // Such a start only takes over the running process.
            process if process.is_alive() && !restarted.contains(&name) => return None,
            Process::Running(run) => Some(&run.launch.binary),
            _ => None,
        };
        if node.changes_format() {
            let remedy = "run `etcd-manager apply`, which switches the member";
            return Some(refused(Some(name), other_format(Some(node)), remedy));
        }
        // An older agent does not report the format, so the path of the binary must do.
        let desired = case.spec.node(name)?;
        let crosses = if *running? == in_tree {
            // The oldest agents do not report that a program is `etcd-node`.
            desired.binary != Binary::InTree && !node.next_program()?.is_ours
        } else {
            // Another host may have `etcd-node` in another directory.
            desired.binary == Binary::InTree && running?.file_name() != in_tree.file_name()
        };
        let text = format!(
            "cannot switch between stock etcd and `etcd-node`: the agent on {} is too old",
            desired.host
        );
        (node.compatibility.is_none() && crosses)
            .then(|| refused(Some(name), text, "upgrade etcd-manager on that host"))
    };
    case.started().into_iter().filter_map(evaluate).collect()
}

/// The oldest release of any member, which the cluster version converges to.
fn oldest(case: &CheckInput<'_>) -> Option<Release> {
    versions(case).map(|(_, version)| version.release).min()
}

/// Each member with its running or last known version.
pub(crate) fn versions<'a>(case: &CheckInput<'a>) -> impl Iterator<Item = (&'a str, Version)> {
    let is_member = |node: &NodeObservation| {
        let listed = case.observation.members.known();
        let own = case.member_of(&node.name);
        matches!(node.data_dir, Fact::Known(DataDir::Formed { .. }))
            && listed.is_none_or(|all| all.iter().any(|member| Some(member.id) == own))
    };
    let members = case.observation.nodes.iter();
    let members = members.filter(move |node| node.status.known().is_some() || is_member(node));
    members.filter_map(|node| Some((node.name.as_str(), node.version()?)))
}

/// The nodes that the plan starts with a new binary, with that binary's version.
pub(crate) fn started<'a>(case: &CheckInput<'a>) -> Vec<(&'a NodeObservation, Version)> {
    let nodes = case.actions().filter_map(|action| match action {
        Action::StartNode { node } => case.observation.node(node),
        Action::TakeSnapshot { .. } => None,
        action => case.observation.node(action.restarted()?),
    });
    nodes.filter_map(|node| Some((node, Version::parse(node.program.known()?)?))).collect()
}

pub(crate) fn refused(node: Option<&str>, text: String, remedy: &str) -> Note {
    note(NoteKind::Refused, node, text, remedy)
}

#[cfg(test)]
mod tests {
    use spec::Binary;

    use crate::{action::NoteKind, fixture::PlanFixture, observation::Fact};

    /// Three nodes that run these versions, with a spec that asks for `desired`.
    fn fixture(running: [&str; 3], desired: &str) -> PlanFixture {
        let mut fixture = PlanFixture::healthy(3);
        for (name, version) in fixture.names().iter().zip(running) {
            fixture.status(name).version = version.to_owned();
            fixture.observed_mut(name).program = Fact::Known(desired.to_owned());
        }
        for node in &mut fixture.spec.nodes {
            node.binary = Binary::Path("/opt/etcd".into());
        }
        fixture
    }

    fn refusals(fixture: &PlanFixture) -> Vec<String> {
        let notes = fixture.converge().notes;
        let refused = notes.into_iter().filter(|note| note.kind == NoteKind::Refused);
        refused.map(|note| format!("{}; {}", note.text, note.remedy)).collect()
    }

    #[test]
    fn minor_upgrades_and_patch_changes_are_allowed() {
        assert_eq!(refusals(&fixture(["3.4.23"; 3], "3.5.1")), Vec::<String>::new());
        assert_eq!(refusals(&fixture(["3.5.1"; 3], "3.5.21")), Vec::<String>::new());
        assert_eq!(refusals(&fixture(["3.5.21"; 3], "3.5.1")), Vec::<String>::new());
    }

    #[test]
    fn skipping_a_minor_version_is_refused() {
        for running in [["3.4.23"; 3], ["3.5.33", "3.4.23", "3.5.33"]] {
            let said = refusals(&fixture(running, "3.6.0"));
            assert!(said.iter().all(|text| text.contains("upgrade to 3.5 first")), "{said:?}");
            assert!(!said.is_empty());
        }
        assert!(!refusals(&fixture(["3.3.10"; 3], "3.6.0")).is_empty());
    }

    #[test]
    fn a_program_below_the_clusters_version_is_refused() {
        let said = refusals(&fixture(["3.5.1"; 3], "3.4.23"));
        assert!(
            said.first().is_some_and(|text| text.contains("below the cluster version")),
            "{said:?}"
        );
        let half_way = fixture(["3.5.1", "3.4.23", "3.4.23"], "3.4.23");
        assert_eq!(refusals(&half_way), Vec::<String>::new(), "the cluster is still of 3.4");
    }

    #[test]
    fn no_cluster_is_formed_on_a_version_that_corrupts_itself() {
        for (version, count) in [("3.4.23", 0), ("3.5.0", 1), ("3.5.2", 1), ("3.5.3", 0)] {
            let mut fixture = PlanFixture::unformed(3);
            fixture.observed_mut("n2").program = Fact::Known(version.to_owned());
            assert_eq!(refusals(&fixture).len(), count, "{version}");
        }
    }

    #[test]
    fn a_binary_of_unknown_version_is_refused() {
        let mut fixture = fixture(["3.5.1"; 3], "3.5.21");
        fixture.observed_mut("n2").program =
            Fact::Unknown("there is no program at /opt/etcd".to_owned());
        let said = refusals(&fixture);
        assert!(
            said.iter().any(|text| text.contains("there is no program at /opt/etcd")),
            "{said:?}"
        );
    }

    #[test]
    fn a_changed_flag_asks_for_no_version() {
        let mut fixture = PlanFixture::healthy(3);
        fixture.edit("snapshot-count", "5");
        assert_eq!(refusals(&fixture), Vec::<String>::new());
    }
}
