//! Finds the etcd installations of this host, running or not. Reads files, and takes no lock.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};

use host::unit_commands;
use serde::Deserialize;
use spec::FoundNode;
use supervise::discover::{self, outline_command};

const MANIFEST: &str = "/etc/kubernetes/manifests/etcd.yaml";
const POD_LOGS: &str = "/var/log/pods";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum LogSource {
    File(PathBuf),
    Journal(String),
}

#[derive(Debug)]
pub(super) struct Installation {
    /// Where the settings are from.
    pub(super) origin: String,
    /// `None` if no version of etcd accepts the settings.
    pub(super) node: Option<FoundNode>,
    pub(super) log: Option<LogSource>,
    pub(super) is_running: bool,
}

#[derive(Debug, Default)]
pub struct Found {
    pub(super) installations: Vec<Installation>,
    /// What this user may not read.
    pub(super) denied: Vec<String>,
    /// The processes in containers, if nothing else was found.
    pub(super) contained: Vec<i32>,
}

impl Found {
    /// Blocks. `None` if this host shows no sign of an etcd.
    pub fn search() -> Option<Self> {
        let (mut found, processes) = (Self::default(), discover::member_processes());
        for pid in processes.native.into_iter().filter(|pid| !discover::has_shim(*pid)) {
            let Some(node) = discover::outline(pid) else { continue };
            let log = discover::log_file(pid).map(LogSource::File);
            let log = log.or_else(|| unit_commands::unit_of(pid).map(LogSource::Journal));
            found.add(format!("process {pid}"), Some(node), log);
        }
        found.installations.iter_mut().for_each(|it| it.is_running = true);
        if let Some(text) = found.read(Path::new(MANIFEST)) {
            found.add(MANIFEST.to_owned(), of_manifest(&text), pod_log());
        }
        for name in ["k3s", "rke2"] {
            let file = format!("/var/lib/rancher/{name}/server/db/etcd/config");
            if found.read(Path::new(&file)).is_some() {
                let words = ["etcd", "--config-file", &file].map(str::to_owned);
                let log = if name == "k3s" {
                    Some(LogSource::Journal(name.to_owned()))
                } else {
                    pod_log()
                };
                found.add(file, outline_command(&words, &BTreeMap::new(), Path::new("/")), log);
            }
        }
        let mut units = unit_commands::all();
        // A disabled unit beside another installation is a leftover, such as the distribution's.
        if !found.installations.is_empty() || units.iter().any(|it| it.is_enabled) {
            units.retain(|it| it.is_enabled);
        }
        for command in units {
            let node = outline_command(&command.words, &command.variables, &command.dir);
            let node = node.filter(|_| command.denied.is_empty());
            found.denied.extend(command.denied);
            found.add(
                format!("unit {}", command.unit),
                node,
                Some(LogSource::Journal(command.unit)),
            );
        }
        if found.installations.is_empty() {
            found.contained = processes.contained;
        }
        let is_empty =
            found.installations.is_empty() && found.denied.is_empty() && found.contained.is_empty();
        (!is_empty).then_some(found)
    }

    fn read(&mut self, file: &Path) -> Option<String> {
        let text = disk::read_small_text(file);
        if text.as_ref().is_err_and(|it| it.kind() == io::ErrorKind::PermissionDenied) {
            self.denied.push(file.display().to_string());
        }
        text.ok()
    }

    /// A running process comes first, and stands for the unit that has started it.
    fn add(&mut self, origin: String, node: Option<FoundNode>, log: Option<LogSource>) {
        let dir = |node: &Option<FoundNode>| node.as_ref().map(|it| it.data_dir.clone());
        let is_same = |it: &Installation| {
            node.is_some() && dir(&it.node) == dir(&node) || log.is_some() && it.log == log
        };
        if self.installations.iter().any(is_same) {
            return;
        }
        let outputs = node.as_ref().and_then(|it| it.flags.get("log-outputs"));
        let file = outputs
            .and_then(|it| it.split(',').find(|it| it.starts_with('/') && Path::new(it).is_file()));
        let log = file.map(|it| LogSource::File(it.into())).or(log);
        self.installations.push(Installation { origin, node, log, is_running: false });
    }
}

/// The log of the static pod's latest container.
fn pod_log() -> Option<LogSource> {
    let list = |dir: PathBuf| fs::read_dir(dir).into_iter().flatten().flatten();
    let pods = list(POD_LOGS.into())
        .filter(|it| it.file_name().to_string_lossy().starts_with("kube-system_etcd-"));
    let files = pods.flat_map(|it| list(it.path().join("etcd"))).map(|it| it.path());
    let logs = files.filter(|it| it.extension().is_some_and(|it| it == "log"));
    logs.max_by_key(|it| it.metadata().and_then(|it| it.modified()).ok()).map(LogSource::File)
}

/// The parts of a pod's manifest that lead to etcd's settings, at whatever level they are.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Part {
    spec: Option<Box<Self>>,
    containers: Vec<Self>,
    volumes: Vec<Self>,
    volume_mounts: Vec<Self>,
    env: Vec<Self>,
    host_path: Option<Box<Self>>,
    command: Vec<String>,
    args: Vec<String>,
    name: String,
    value: String,
    path: PathBuf,
    mount_path: PathBuf,
}

/// The settings of a static pod, with the paths that its files have on the host.
fn of_manifest(text: &str) -> Option<FoundNode> {
    let pod = serde_yaml_ng::from_str::<Part>(text).ok()?.spec?;
    let container = pod.containers.first()?;
    let on_host = |path: &str| {
        container.volume_mounts.iter().find_map(|mount| {
            let volume = pod.volumes.iter().find(|it| it.name == mount.name)?;
            let rest = Path::new(path).strip_prefix(&mount.mount_path).ok()?;
            Some(PathBuf::from_iter(volume.host_path.as_ref()?.path.join(rest).components()))
        })
    };
    let words = container.command.iter().chain(&container.args).map(|word| {
        let moved = word.split_once('=').and_then(|(flag, path)| Some((flag, on_host(path)?)));
        moved.map_or_else(|| word.clone(), |(flag, path)| format!("{flag}={}", path.display()))
    });
    let variables = container.env.iter().map(|it| (it.name.clone(), it.value.clone()));
    outline_command(&Vec::from_iter(words), &variables.collect(), Path::new("/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_paths_of_a_static_pod_are_those_on_the_host() {
        let text = "spec:
  containers:
  - command: [etcd, --name=cp1, --data-dir=/var/lib/etcd, --cert-file=/pki/server.crt]
    volumeMounts: [{name: data, mountPath: /var/lib/etcd}, {name: certs, mountPath: /pki}]
  volumes: [{name: data, hostPath: {path: /srv/restored}}, {name: certs, hostPath: {path: /etc/pki}}]
";
        let node = of_manifest(text).unwrap();
        assert_eq!((&*node.name, node.data_dir.to_str()), ("cp1", Some("/srv/restored")));
        assert_eq!(node.flags["cert-file"], "/etc/pki/server.crt");
        assert!(of_manifest("spec: [").is_none());
    }
}
