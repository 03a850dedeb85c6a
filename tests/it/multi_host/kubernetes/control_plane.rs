//! A Kubernetes control plane host without a kubelet. kubeadm writes the static pod manifests, and
//! their commands run as plain processes. `scripts/fetch/kubernetes` installs the programs.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::harness::{
    child::Process,
    hosts::{Hosts, OPERATOR, joined},
    netns, wait,
};

/// The time limit for a script, and for the API server to start or to catch up.
pub(super) const SOON: Duration = Duration::from_secs(120);
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// The `resourceVersion` and the value of each ConfigMap, by name.
pub(super) type Objects = BTreeMap<String, (u64, String)>;

/// The operator's machine of some [`Hosts`], with its own `/etc` and `/var/lib`.
#[derive(Debug)]
pub(super) struct ControlPlane<'a> {
    hosts: &'a Hosts,
    programs: PathBuf,
    /// The working directory of all commands, and the parent of each machine's `/etc`.
    root: PathBuf,
}

impl<'a> ControlPlane<'a> {
    pub(super) fn new(hosts: &'a Hosts) -> Result<Self> {
        let mark = oracle::cached("kubernetes/complete", "kubernetes", "scripts/fetch/kubernetes")?;
        let root = hosts.spec().with_file_name("");
        fs::create_dir_all(root.join("lib"))?;
        Ok(Self { hosts, programs: mark.with_file_name(""), root })
    }

    /// Starts a shell script. Its output goes to a new file.
    fn start(&self, script: &str) -> Result<Process> {
        let (etc, root) = (self.hosts.own_etc(OPERATOR)?, self.root.clone());
        let log = tempfile::NamedTempFile::new_in(&root)?.into_temp_path().keep()?;
        let environment = [
            ("PATH", format!("{}:/usr/bin:/bin", self.programs.display())),
            ("HOME", root.display().to_string()),
            ("KUBECONFIG", "/etc/kubernetes/super-admin.conf".to_owned()),
        ];
        let environment = environment.map(|(name, value)| (name.to_owned(), value));
        let script = format!("set -euo pipefail\ncd \"$HOME\"\n{script}");
        joined(self.hosts.network.on(OPERATOR, move || {
            let lib = root.join("lib");
            let (etc, lib) = (etc.as_path(), lib.as_path());
            netns::with_own(&[(etc, Path::new("/etc")), (lib, Path::new("/var/lib"))])?;
            Process::start(Path::new("/bin/bash"), &["-c".to_owned(), script], &environment, &log)
        }))
    }

    /// Runs a shell script that must succeed, and returns its output.
    pub(super) fn run(&self, script: &str) -> Result<String> {
        let mut shell = self.start(script)?;
        ensure!(shell.wait(SOON)?.success(), "{script}\n{}", shell.log_tail());
        Ok(shell.log())
    }

    /// Runs the phases of `kubeadm init` that an API server needs. `settings` is added to the
    /// `ClusterConfiguration`. With external etcd, the phase `etcd local` does nothing.
    pub(super) fn configure(&self, settings: &str) -> Result<()> {
        let address = netns::address(OPERATOR);
        let script = format!(
            r#"cat >kubeadm.yaml <<END
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
nodeRegistration: {{name: control-plane, criSocket: "unix:///unused"}}
localAPIEndpoint: {{advertiseAddress: "{address}"}}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: $(kubeadm version -o short)
{settings}
END
for phase in 'certs all' 'kubeconfig super-admin' 'etcd local' 'control-plane apiserver'; do
    kubeadm init phase $phase --config kubeadm.yaml
done"#
        );
        self.run(&script).map(drop)
    }

    /// Starts `program` with the arguments in the manifest of the static pod `name`.
    pub(super) fn start_pod(&self, name: &str, program: &Path) -> Result<Process> {
        let manifest = self.run(&format!("cat /etc/kubernetes/manifests/{name}.yaml"))?;
        let (_, command) = manifest.split_once("- command:\n").context("no command")?;
        let words = command.lines().map_while(|line| line.trim_start().strip_prefix("- "));
        let arguments: Vec<String> = words.skip(1).map(|word| format!("'{word}'")).collect();
        self.start(&format!("exec '{}' {}", program.display(), arguments.join(" ")))
    }

    /// Starts the API server, and waits until it is ready.
    pub(super) fn start_api_server(&self) -> Result<Process> {
        let server = self.start_pod("kube-apiserver", Path::new("kube-apiserver"))?;
        let url = format!("https://{}:6443/readyz", netns::address(OPERATOR));
        let probe = format!("curl -fsS --cacert /etc/kubernetes/pki/ca.crt {url}");
        for check in [probe.as_str(), "kubectl get --raw /api/v1/namespaces/default"] {
            wait::until_blocking(SOON, check, || self.run(check))
                .with_context(|| server.log_tail())?;
        }
        Ok(server)
    }

    /// Creates or updates ConfigMaps. A retry changes nothing if the first attempt was applied.
    pub(super) fn write(&self, names: &[String], value: &str) -> Result<()> {
        let object = |name: &String| {
            let (metadata, values) = (json!({ "name": name }), json!({ "value": value }));
            json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": values })
        };
        let items: Vec<Value> = names.iter().map(object).collect();
        let list = json!({ "apiVersion": "v1", "kind": "List", "items": items });
        let apply = format!("kubectl apply --server-side --validate=false -f - <<<'{list}'");
        wait::until_blocking(SOON, "the objects are written", || self.run(&apply)).map(drop)
    }

    /// Lists the ConfigMaps, and returns them with the list's `resourceVersion`.
    pub(super) fn list(&self) -> Result<(Objects, u64)> {
        let list = self.run(&format!("kubectl get --raw {CONFIG_MAPS}"))?;
        let list: Value = serde_json::from_str(&list).with_context(|| list.clone())?;
        let items = list["items"].as_array().context("no items")?;
        Ok((items.iter().map(entry).collect::<Result<_>>()?, resource_version(&list)?))
    }

    /// Starts a watch of the ConfigMaps after a `resourceVersion`.
    pub(super) fn watch(&self, after: u64) -> Result<Watch> {
        let path = format!("{CONFIG_MAPS}?watch=1&resourceVersion={after}");
        Ok(Watch { process: self.start(&format!("exec kubectl get --raw '{path}'"))?, after })
    }
}

/// One watch request, which is never resumed.
#[derive(Debug)]
pub(super) struct Watch {
    process: Process,
    after: u64,
}

impl Watch {
    /// Waits until at least `count` events have arrived, and returns all.
    fn events(&self, count: usize) -> Result<Vec<Value>> {
        wait::until_blocking(SOON, "the events have arrived", || {
            let log = self.process.log();
            let events: Vec<Value> =
                log.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
            ensure!(events.len() >= count, "{log}");
            anyhow::Ok(events)
        })
    }

    /// Checks that exactly `count` events arrived, in order, and that they turn `objects` into `end`.
    pub(super) fn check(&self, mut objects: Objects, count: usize, end: &Objects) -> Result<()> {
        let (events, mut last) = (self.events(count)?, self.after);
        for event in &events {
            let (name, state) = entry(&event["object"])?;
            ensure!(state.0 > last, "{event} after {last}");
            last = state.0;
            let before = match event["type"].as_str() {
                Some("DELETED") => objects.remove(&name),
                _ => objects.insert(name, state),
            };
            ensure!(before.is_none() == (event["type"] == "ADDED"), "{event} after {before:?}");
        }
        assert_eq!((events.len(), &objects), (count, end));
        Ok(())
    }

    /// Checks that the watch was refused because its `resourceVersion` is too old.
    pub(super) fn check_expired(&self) -> Result<()> {
        let events = self.events(1)?;
        ensure!(events[0]["type"] == "ERROR" && events[0]["object"]["code"] == 410, "{events:?}");
        Ok(())
    }
}

fn entry(object: &Value) -> Result<(String, (u64, String))> {
    let text = |value: &Value| value.as_str().map(str::to_owned).context(object.to_string());
    let state = (resource_version(object)?, text(&object["data"]["value"])?);
    Ok((text(&object["metadata"]["name"])?, state))
}

fn resource_version(object: &Value) -> Result<u64> {
    let version = object["metadata"]["resourceVersion"].as_str();
    Ok(version.with_context(|| format!("no resourceVersion in {object}"))?.parse()?)
}
