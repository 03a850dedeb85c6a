//! Finds the stock etcd for hosts that lack it, on the cluster's other hosts or in its backups.
//!
//! A copy is used only if its digest is in `binaries.sum` or `--etcd-sha256`. While that file has none,
//! the digest on which the cluster's hosts agree is used. The backups never vouch for a copy.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use backup::{BINARY_BYTES_MAX, Store};

use super::{
    Setup,
    decide::AgentState,
    files::{self, Kind, Upload},
    inspect::Host,
    installed::Binaries,
    programs::{Program, machine},
    shell::{COPY_MAX, Shell},
};
use crate::{
    connect,
    provision::{
        digests::{self, BinaryDigest, Digests},
        enrol::tokens::shown,
    },
};

const READ: &str = r#"head -c "$2" "$1""#;

fn digest_of(upload: &Upload) -> Option<BinaryDigest> {
    let architecture = machine(&upload.content.bytes).filter(|_| upload.kind == Kind::Binary)?;
    let (path, sha256) = (upload.path.clone(), upload.content.sha256.clone());
    Some(BinaryDigest { path, architecture: architecture.to_owned(), sha256 })
}

/// A warning for each binary of `--copy` that is not the recorded one. It is installed regardless.
pub(super) fn warnings(uploads: &[Upload], recorded: &Digests) -> impl Iterator<Item = String> {
    let given = uploads.iter().filter(|it| it.stored.is_none()).filter_map(digest_of);
    let differing = given.filter(|it| recorded.contradicts(it));
    differing.map(|it| format!("the file of --copy for {}", recorded.differs(&it.path)))
}

/// The places that may have a binary, and the digests that are trusted.
pub(super) struct Supply<'a> {
    setup: Setup<'a>,
    recorded: &'a Digests,
    /// The hosts of the running cluster.
    members: Vec<(Shell, Binaries)>,
}

impl<'a> Supply<'a> {
    pub(super) fn new(setup: Setup<'a>, recorded: &'a Digests, hosts: &[Host<'_>]) -> Self {
        let is_member = |host: &&Host<'_>| match host.state {
            // The cluster of a rebuild is lost.
            _ if setup.backups.is_some() => false,
            Some(AgentState::Running | AgentState::Stopped) => true,
            Some(AgentState::New) => setup.is_adoption,
            None => false,
        };
        let members = hosts.iter().filter(is_member);
        let members = members.map(|it| (it.shell.clone(), it.binaries.clone())).collect();
        Self { setup, recorded, members }
    }

    fn agreed(&self) -> Vec<BinaryDigest> {
        digests::agreed(&self.members.iter().flat_map(|(_, it)| it.digests()).collect())
    }

    /// The digests of which a copy from elsewhere must have one, the preferred first.
    fn trusted(&self, path: &Path, architecture: &str) -> Vec<String> {
        let recorded = self.recorded.of(path, Some(architecture));
        let mut all = self.setup.options.etcd_sha256.clone();
        if recorded.is_empty() {
            let agreed = self.agreed().into_iter();
            let agreed = agreed.filter(|it| it.path == path && it.architecture == architecture);
            all.extend(agreed.map(|it| it.sha256));
        }
        all.extend(recorded.into_iter().map(str::to_owned));
        all
    }

    /// Adds the binaries that the hosts lack to `uploads`, or else tells each such host why not. Returns
    /// the digests to record.
    pub(super) async fn complete(
        mut self,
        hosts: &mut [Host<'_>],
        uploads: &mut Vec<Upload>,
    ) -> Vec<BinaryDigest> {
        // This machine's copy was supplied by its operator, but may be outdated.
        uploads.retain(|upload| {
            digest_of(upload).filter(|_| upload.stored.is_some()).is_none_or(|it| {
                let trusted = self.trusted(&it.path, &it.architecture);
                trusted.is_empty() || trusted.contains(&it.sha256)
            })
        });
        let (spec, only, mut failed) = (self.setup.spec, self.setup.only, BTreeMap::new());
        let names: BTreeSet<String> = hosts.iter().map(|it| it.name().to_owned()).collect();
        for host in hosts.iter_mut().filter(|host| host.state.is_some()) {
            let differing = host.binaries.digests().filter(|it| self.recorded.contradicts(it));
            host.findings.warnings.extend(differing.map(|it| self.recorded.differs(&it.path)));
            let mut lacking = files::expected(spec, Some(host.name()));
            lacking.retain(|path, kind| {
                *kind == Kind::Binary && !host.binaries.sha256.contains_key(*path)
            });
            let (is_target, is_new) = (only.is_none_or(|it| it == host.name()), host.is_new());
            for path in lacking.into_keys().filter(|_| is_target) {
                let key = (path, host.binaries.architecture.clone());
                if !matches!(files::select(uploads, path, &key.1), Ok(None)) {
                    continue;
                }
                if !failed.contains_key(&key) {
                    let mut found = self.fetch(path, &key.1).await;
                    if found.is_err() && is_new && self.add_leaving_hosts(&names, host).await {
                        found = self.fetch(path, &key.1).await;
                    }
                    match found {
                        Ok(upload) => uploads.push(upload),
                        Err(cause) => drop(failed.insert(key.clone(), cause)),
                    }
                }
                if let Some(cause) = failed.get(&key) {
                    report(host, path, cause);
                }
            }
        }
        let mut found = self.agreed();
        found.extend(uploads.iter().filter_map(digest_of));
        // The spec that enrols adopted hosts names even the bundled program by its path.
        found.retain(|it| !(self.setup.is_adoption && it.path.ends_with("etcd-node")));
        found
    }

    /// The error continues a sentence about the missing file.
    async fn fetch(&self, path: &Path, architecture: &str) -> Result<Upload, String> {
        let (trusted, mut causes) = (self.trusted(path, architecture), Vec::new());
        for sha256 in &trusted {
            let has_it = |it: &&(Shell, Binaries)| it.1.sha256.get(path) == Some(sha256);
            let hosts = self.members.iter().filter(has_it).map(|it| Source::Host(&it.0));
            for source in hosts.chain(self.setup.backups.map(Source::Backups)) {
                match source.read(path, sha256).await {
                    Ok(content) if machine(&content.bytes).is_none_or(|it| it == architecture) => {
                        let (path, stored) = (path.to_owned(), Some(self.recorded.file.clone()));
                        return Ok(Upload { path, kind: Kind::Binary, content, stored });
                    }
                    Ok(_) => causes.push(format!("the copy {sha256} is not for {architecture}")),
                    Err(cause) => causes.push(cause),
                }
            }
        }
        let file = shown(&self.recorded.file);
        let has_other = |it: &(Shell, Binaries)| {
            it.1.architecture == architecture && it.1.sha256.contains_key(path)
        };
        Err(if !causes.is_empty() {
            format!(": {}", causes.join("; "))
        } else if self.setup.backups.is_some() {
            format!(
                ": {file} has no digest of it for {architecture}, and anyone who can write to the backups could have replaced their copy. Get that file from the spec's repository, or pass the digest of your release's `etcd` to `--etcd-sha256`"
            )
        } else if !self.members.iter().any(has_other) {
            let text =
                format!(": neither this machine nor a host has the file that {file} records");
            if self.recorded.of(path, Some(architecture)).is_empty() { String::new() } else { text }
        } else if trusted.is_empty() {
            ": the other hosts' copies differ from each other. To choose one, pass its digest to `--etcd-sha256`".to_owned()
        } else {
            format!(
                ": no other host's copy matches {file} or `--etcd-sha256`. To accept one, pass its digest to that option"
            )
        })
    }

    /// Adds the hosts of the applied spec that are not among `known`, such as the one that a single
    /// member moves away from. Returns whether there was one.
    async fn add_leaving_hosts(&mut self, known: &BTreeSet<String>, like: &Host<'_>) -> bool {
        let (Setup { spec, agent_options, .. }, before) = (self.setup, self.members.len());
        if self.setup.backups.is_none()
            && let Some(mut agent) = Box::pin(connect::find_agent(spec, agent_options)).await
            && let Ok(Some(applied)) = connect::applied_spec(&mut agent, "").await
            && let Ok(applied) = spec::parse(applied.source.as_ref(), &applied.text)
            && applied.spec.name == spec.name
        {
            let hosts = BTreeSet::from_iter(applied.spec.nodes.into_iter().map(|it| it.host));
            for host in &hosts - known {
                let shell = Shell { host, ..like.shell.clone() };
                if let Ok(binaries) = Binaries::list(spec, &shell).await {
                    self.members.push((shell, binaries));
                }
            }
        }
        self.members.len() > before
    }
}

/// A new host cannot do without the binary. The agent of any other refuses the spec itself.
fn report(host: &mut Host<'_>, path: &Path, cause: &str) {
    let text = format!("the spec names {}, which is missing{cause}", path.display());
    if host.is_new() {
        let advice = "To supply the file, pass `--copy FILE`, or copy it to the host";
        host.findings.problems.push(format!("{text}. {advice}"));
    } else {
        let command = format!("etcd-manager apply --ssh {} --copy FILE", host.shell.user);
        host.findings.warnings.push(format!("{text}. Install it with `{command}`"));
    }
}

enum Source<'a> {
    Host(&'a Shell),
    Backups(&'a Store),
}

impl Source<'_> {
    /// Returns only content with this digest.
    async fn read(&self, path: &Path, sha256: &str) -> Result<Program, String> {
        let (name, bytes) = match self {
            Self::Host(shell) => {
                let arguments = [&*path.to_string_lossy(), &BINARY_BYTES_MAX.to_string()];
                let read = shell.read(READ, &arguments, COPY_MAX).await;
                (shell.host.clone(), read.map_err(|it| it.to_string()))
            }
            Self::Backups(store) => {
                let read = store.read_binary(path, sha256);
                (store.dir().display().to_string(), read.map_err(|it| it.to_string()))
            }
        };
        let content = bytes.map(Program::new).and_then(|content| {
            let is_right = content.sha256 == sha256;
            is_right.then_some(content).ok_or_else(|| "it does not match its digest".to_owned())
        });
        content.map_err(|cause| format!("cannot use the copy from {name}: {cause}"))
    }
}
