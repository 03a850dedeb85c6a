//! Boot integration for adopted clusters. The init scripts and systemd units that start etcd are
//! replaced by ones that start the agent, and are restored when the cluster is released.

pub mod commands;
pub mod ejected;
pub mod installed;
pub(crate) mod marks;
pub mod other_etcd;
mod replaced;
mod script;
pub(crate) mod service;
mod settings;
mod unit;

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
};

use control::Entry;
use nix::unistd::{AccessFlags, access};
use spec::{ClusterSpec, DataPaths, FoundNode, NodeSpec};
use supervise::{ShimConfig, process::data_dir_owner};
use tokio::task::spawn_blocking;

use self::{
    replaced::{Before, Replaced},
    service::Service,
};
use crate::{
    error::BoxError,
    host::{Host, HostSettings},
};

/// The marker file in the data directory of a managed `etcd-node`.
const MANAGED: &str = "member/managed";

/// Why the scripts and units that start a node at boot cannot be replaced by the agent's.
#[derive(Debug, thiserror::Error)]
pub enum BootError {
    #[error("cannot replace {}: {error}", file.display())]
    Replace { file: PathBuf, error: io::Error },
    #[error("cannot activate the new systemd units: {0}")]
    Activate(io::Error),
    #[error(
        "{} already starts the agent of another cluster with the same name. Undo the adoption, and adopt this cluster with another `name` in its spec",
        file.display()
    )]
    ServiceTaken { file: PathBuf },
    #[error(transparent)]
    Panicked(#[from] tokio::task::JoinError),
}

/// Why the original scripts and units must not be restored: they could no longer start the node.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RestoreRefusal {
    #[error(
        "the data directory belongs to a managed `etcd-node`, which only the manager can start"
    )]
    ManagedDataDir,
    #[error("{} would start the node in {before}, but its data is now in {now}. Move the data back first", file.display())]
    DataMoved { file: PathBuf, before: Box<DataPaths>, now: Box<DataPaths> },
    #[error(
        "{} would start {}, which is etcd {version}, but the node now runs {node_version}. Copy {} to {} first",
        file.display(), binary.display(), node_binary.display(), binary.display()
    )]
    OtherRelease {
        file: PathBuf,
        binary: PathBuf,
        version: String,
        node_binary: PathBuf,
        node_version: String,
    },
    #[error("{reason}")]
    VersionUnknown { reason: String },
}

/// Finds the scripts and units, other than the manager's, that start this node. `state_dir` is that
/// of the host's agent, if there is one.
pub(crate) fn of_others(
    state_dir: Option<&Path>,
    node: &str,
    data_dir: &Path,
    pid: Option<i32>,
) -> Vec<PathBuf> {
    let find = |may_guess: bool| {
        let mut files = script::of_others(data_dir, may_guess);
        let units = unit::of_others(&files, data_dir, pid);
        files.extend(units);
        files
    };
    let certain = find(false);
    let notes = state_dir.map_or_default(replaced::all);
    let noted = notes.iter().filter(|(_, note)| note.node == node).map(|(file, _)| file);
    // If the node has a service of another name, a script named `etcd` may be another cluster's.
    let has_other_name = |file: &PathBuf| {
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        let is_drop_in = unit::is_systemds(file) && unit::name(file).is_none();
        !is_drop_in
            && Service::of_unit(&name).is_none()
            && name.trim_end_matches(".service") != "etcd"
    };
    if certain.iter().chain(noted).any(has_other_name) { certain } else { find(true) }
}

/// Describes which settings of these files' units the adoption keeps, and which it drops.
pub(crate) fn describe_units(files: &[PathBuf]) -> Vec<String> {
    let units = files.iter().filter_map(|file| unit::name(file));
    units.flat_map(|name| unit::settings_of(name).describe()).collect()
}

/// Returns the reason if these scripts and units cannot be replaced, which prevents adoption.
pub(crate) fn blocker(files: &[PathBuf], pid: i32) -> Option<String> {
    unit::blocker(pid).or_else(|| {
        files.iter().find_map(|file| {
            let dir = file.ancestors().skip(1).find(|dir| dir.exists())?;
            let error = access(dir, AccessFlags::W_OK).err()?;
            let (file, dir) = (file.display(), dir.display());
            Some(format!("cannot replace {file}: {dir}: {}", error.desc()))
        })
    })
}

/// Makes the boot sequence and `service etcd` start the agent instead of the node. Returns the
/// replaced files. Completes an interrupted attempt. `overwritten` are units to replace again.
///
/// # Errors
/// A file cannot be backed up or replaced, and is left unchanged; or systemd rejects the new units.
pub(crate) async fn replace_with_agent(
    host: &Host,
    config: &ShimConfig,
    spec: &Path,
    overwritten: Vec<PathBuf>,
) -> Result<Vec<PathBuf>, BootError> {
    let arguments = match host.desired.file() {
        Some(file) => format!("--config {}", file.source().display()),
        None => format!("--file {}", spec.display()),
    };
    let (settings, config) = (host.settings.clone(), config.clone());
    let applied = host.spec().ok().flatten();
    let cluster = applied.as_ref().map_or_else(|| config.node.clone(), |spec| spec.name.clone());
    let nodes = applied.iter().flat_map(|spec| &spec.nodes);
    let local = nodes.filter(|node| host.name().is_none_or(|own| node.host == own)).cloned();
    let agent = Agent { cluster, arguments, nodes: local.collect() };
    spawn_blocking(move || replace_all(&settings, &config, &agent, overwritten)).await?
}

/// The units that a node's adoption replaced, and that another program has written since. Blocks.
#[must_use]
pub fn overwritten_units(state_dir: &Path, node: &NodeSpec) -> Vec<PathBuf> {
    let overwritten = replaced::all(state_dir).into_iter().filter(|(file, note)| {
        note.node == node.name
            && note.is_in_force
            && unit::name(file).is_some_and(|name| Service::of_unit(name).is_none())
            && disk::read_small_text(file)
                .is_ok_and(|text| !text.is_empty() && !marks::is_own_service_file(&text))
            && ejected::unit_of(&node.data_dir).is_none()
    });
    overwritten.map(|(file, _)| file).collect()
}

/// Replaces this host's overwritten units again. Each becomes the original that a release restores.
pub async fn reclaim_units(host: &Host, spec: &ClusterSpec) -> Result<(), BoxError> {
    for node in spec.nodes.iter().filter(|node| host.name().is_none_or(|own| node.host == own)) {
        let files = overwritten_units(&host.settings.state_dir, node);
        if !files.is_empty() {
            let config = host.shim_config(spec, node)?;
            replace_with_agent(host, &config, &spec.source, files).await?;
        }
    }
    Ok(())
}

/// The agent that the replacements start.
struct Agent {
    cluster: String,
    arguments: String,
    /// Its host's nodes.
    nodes: Vec<NodeSpec>,
}

impl Agent {
    /// The units that stand for its nodes, or will once those are adopted.
    fn units(&self, state_dir: &Path) -> Vec<String> {
        let pending = self.nodes.iter().flat_map(|node| {
            let pid = data_dir_owner(&node.data_dir).map(|owner| owner.pid);
            of_others(Some(state_dir), &node.name, &node.data_dir, pid)
        });
        let files = pending.chain(replaced::all(state_dir).into_iter().map(|(file, _)| file));
        files.filter_map(|file| unit::name(&file).map(str::to_owned)).collect()
    }
}

fn replace_all(
    settings: &HostSettings,
    config: &ShimConfig,
    agent: &Agent,
    mut overwritten: Vec<PathBuf>,
) -> Result<Vec<PathBuf>, BootError> {
    let (state_dir, arguments) = (settings.state_dir.as_path(), agent.arguments.as_str());
    let pid = data_dir_owner(&config.data_dir).map(|owner| owner.pid);
    let mut files = of_others(Some(state_dir), &config.node, &config.data_dir, pid);
    overwritten.retain(|file| !files.contains(file));
    files.extend(overwritten);
    let service =
        unit::current_service().unwrap_or_else(|| Service::choose(state_dir, &agent.cluster));
    if !files.is_empty()
        && let Some(file) = service.used_by_other(state_dir)
    {
        return Err(BootError::ServiceTaken { file });
    }
    let units: Vec<&str> = files.iter().filter_map(|file| unit::name(file)).collect();
    // The order lets a retry continue: the kept settings are written while their sources exist, and
    // the node's own files are replaced last, because they are not found afterwards.
    let mut replacements: Vec<(PathBuf, String)> = Vec::new();
    for name in &units {
        let original = unit::settings_of(name);
        let for_agent = original.for_agent(&agent.units(state_dir));
        let file = unit::drop_in(&service.unit(), &format!("adopted-{name}.conf"));
        replacements.extend(for_agent.map(|text| (file, text)));
        let for_nodes = original.for_nodes(&settings.manager);
        replacements.extend(for_nodes.map(|text| (unit::drop_in(name, "adopted.conf"), text)));
        if let Err(error) = unit::assume_priorities(&original) {
            tracing::warn!(
                "cannot take over the priorities of {name}, so nodes get them only once systemd has restarted the agent: {error}"
            );
        }
    }
    let additions = units.iter().copied().flat_map(unit::additions);
    let agent_unit = units.first().and_then(|_| unit::of_agent(&service));
    for file in additions.chain(agent_unit).chain(files.iter().cloned()) {
        let own = if unit::is_systemds(&file) {
            let nodes = units.first().copied().unwrap_or_default();
            unit::own(settings, &service, &file, nodes, arguments)
        } else {
            script::own(settings, &service, &file, arguments)
        };
        replacements.push((file, own));
    }
    for (file, own) in replacements {
        let note = Replaced {
            node: config.node.clone(),
            paths: config.paths(),
            binary: config.launch.binary.clone(),
            before: Before::File,
            was_enabled: unit::is_enabled(&file),
            is_in_force: false,
        };
        replaced::put_own(settings, note, &file, &own)
            .map_err(|error| BootError::Replace { file, error })?;
    }
    activate_units(settings, &service, &config.node, pid).map_err(BootError::Activate)?;
    Ok(files)
}

/// Reloads systemd and enables the replacement units.
fn activate_units(
    settings: &HostSettings,
    service: &Service,
    node: &str,
    pid: Option<i32>,
) -> io::Result<()> {
    let notes = replaced::all(&settings.state_dir).into_iter();
    let new: Vec<_> = notes
        .filter(|(file, note)| note.node == node && !note.is_in_force && unit::is_systemds(file))
        .collect();
    if new.is_empty() {
        return Ok(());
    }
    let units = new.iter().filter_map(|(file, _)| unit::name(file));
    let agent = service.unit();
    let units: BTreeSet<&str> = units.chain([agent.as_str()]).collect();
    unit::systemctl(&["daemon-reload"])?;
    unit::systemctl(&["enable"].into_iter().chain(units).collect::<Vec<_>>())?;
    if let Err(error) = unit::detach_node(settings, pid) {
        tracing::warn!(
            "cannot detach {node} from its systemd unit, so restarting the unit still restarts the node: {error}"
        );
    }
    for (file, note) in new {
        replaced::write_note(settings, &file, &Replaced { is_in_force: true, ..note })?;
    }
    Ok(())
}

/// Lists the original files that would start this node after a release, each with the binary that
/// it starts.
///
/// # Errors
/// The files could no longer start the node on its data.
pub(crate) fn originals_to_restore(
    state_dir: &Path,
    node: &FoundNode,
) -> Result<Vec<(PathBuf, PathBuf)>, RestoreRefusal> {
    if node.data_dir.join(MANAGED).exists() {
        return Err(RestoreRefusal::ManagedDataDir);
    }
    let paths = DataPaths { data_dir: node.data_dir.clone(), wal_dir: node.wal_dir.clone() };
    let own = replaced::all(state_dir).into_iter().filter(|(_, note)| note.node == node.name);
    let files = own.map(|(file, note)| {
        if note.paths == paths {
            return Ok((file, note.binary));
        }
        Err(RestoreRefusal::DataMoved {
            file,
            before: note.paths.into(),
            now: paths.clone().into(),
        })
    });
    files.collect()
}

/// The files that have no original, such as drop-ins.
pub(crate) fn added_files(host: &Host) -> Vec<PathBuf> {
    let all = replaced::all(&host.settings.state_dir).into_iter();
    all.filter(|(_, note)| note.before == Before::Nothing).map(|(file, _)| file).collect()
}

/// Restores the original scripts and units. `reported` holds the files whose failure is already in
/// the event log.
pub(crate) async fn restore_originals(host: &Host, reported: &mut BTreeSet<PathBuf>) {
    for (file, note) in replaced::all(&host.settings.state_dir) {
        let (settings, own) = (host.settings.clone(), file.clone());
        let was_added = note.before == Before::Nothing;
        let done = spawn_blocking(move || restore_file(&settings, &own, &note)).await;
        let text = match done.map_err(io::Error::other).flatten() {
            Ok(()) if was_added => format!("deleted {}, which the adoption added", file.display()),
            Ok(()) => format!("restored {} to its state before the adoption", file.display()),
            Err(_) if !reported.insert(file.clone()) => continue,
            Err(error) => format!(
                "cannot restore {}: {error}. The original is saved as {}",
                file.display(),
                replaced::copy_of(&host.settings.state_dir, &file).display()
            ),
        };
        tracing::info!("{text}");
        let text = host.name().map_or_else(|| text.clone(), |name| format!("{name}: {text}"));
        // A failed commit is tolerable, because the text is in the agent's log.
        drop(host.control.commit(Entry::event(text)).await);
    }
}

/// Restores one file. A retry completes a partial restore.
fn restore_file(settings: &HostSettings, file: &Path, note: &Replaced) -> io::Result<()> {
    let unit = unit::name(file);
    // systemd's enablement symlink refers to the unit by name, so it will point to the original
    // again.
    let was_linked = note.was_enabled && note.before != Before::Nothing;
    if let Some(unit) = unit.filter(|_| !was_linked && replaced::is_own(file)) {
        unit::systemctl(&["disable", unit])?;
    }
    replaced::restore(settings, file, note)?;
    if unit::is_systemds(file) {
        unit::systemctl(&["daemon-reload"])?;
    }
    // For a unit generated from an init script, this enables the script.
    if let Some(unit) = unit.filter(|_| note.was_enabled && !unit::is_enabled(file)) {
        unit::systemctl(&["enable", unit])?;
    }
    replaced::forget(settings, file)
}

/// Whether this host's agent is started at boot.
pub(crate) fn is_agent_started() -> bool {
    unit::is_agent_started() || script::is_agent_started()
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::symlink};

    use super::*;

    fn node(data_dir: &str) -> FoundNode {
        FoundNode {
            name: "n1".to_owned(),
            binary: "/usr/local/bin/etcd".into(),
            version: "3.4.23".to_owned(),
            user: None,
            data_dir: data_dir.into(),
            wal_dir: None,
            flags: [].into(),
            environment: [].into(),
        }
    }

    #[test]
    fn replaced_files_are_saved_and_restored() {
        let root = tempfile::tempdir().unwrap();
        let settings = replaced::settings_below(root.path());
        let [script, linked, new] =
            ["etcd", "linked.service", "new.service"].map(|it| root.path().join(it));
        #[expect(clippy::disallowed_methods, reason = "test input")]
        fs::write(&script, "#!/bin/bash\nold\n").unwrap();
        // As `systemctl mask` does it.
        symlink("/dev/null", &linked).unwrap();
        let paths = DataPaths { data_dir: "/data/etcd".into(), wal_dir: None };
        let note = Replaced {
            node: "n1".to_owned(),
            paths,
            binary: "/usr/local/bin/etcd".into(),
            before: Before::File,
            was_enabled: false,
            is_in_force: false,
        };
        let own = "exec etcd-manager agent --auto\n";
        // Twice, as after an interrupted attempt.
        for file in [&script, &linked, &new, &script, &linked, &new] {
            replaced::put_own(&settings, note.clone(), file, own).unwrap();
            assert_eq!(fs::read_to_string(file).unwrap(), own);
        }
        assert_eq!(fs::read_to_string("/dev/null").unwrap(), "");
        let kept = replaced::copy_of(&settings.state_dir, &script);
        assert_eq!(fs::read_to_string(kept).unwrap(), "#!/bin/bash\nold\n");

        let files = replaced::all(&settings.state_dir);
        let before: Vec<&Before> = files.iter().map(|(_, note)| &note.before).collect();
        assert_eq!(before, [&Before::File, &Before::Link("/dev/null".into()), &Before::Nothing]);
        let restore_originals =
            |data_dir: &str| originals_to_restore(&settings.state_dir, &node(data_dir));
        let files_of = |given: Vec<(PathBuf, PathBuf)>| -> Vec<PathBuf> {
            given.into_iter().map(|(file, _)| file).collect()
        };
        let given = files_of(restore_originals("/data/etcd").unwrap());
        assert_eq!(given, [script.clone(), linked.clone(), new.clone()]);
        let refused = restore_originals("/ssd/etcd").unwrap_err();
        assert!(
            matches!(&refused, RestoreRefusal::DataMoved { now, .. } if now.data_dir == Path::new("/ssd/etcd")),
            "{refused}"
        );
        #[expect(clippy::disallowed_methods, reason = "simulates an operator's edit")]
        fs::write(&script, "edited\n").unwrap();
        assert!(restore_file(&settings, &script, &files[0].1).is_err());
        assert_eq!(fs::read_to_string(&script).unwrap(), "edited\n");
        #[expect(clippy::disallowed_methods, reason = "and back")]
        fs::write(&script, own).unwrap();
        for (file, note) in files {
            restore_file(&settings, &file, &note).unwrap();
        }
        assert_eq!(fs::read_to_string(&script).unwrap(), "#!/bin/bash\nold\n");
        assert_eq!(fs::read_link(&linked).unwrap(), Path::new("/dev/null"));
        assert!(!new.exists() && replaced::all(&settings.state_dir).is_empty());
    }
}
