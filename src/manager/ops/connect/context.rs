//! The contexts file, which holds the agent addresses and the credentials of each cluster that the
//! user works with. See docs/commands/contexts.md.

use std::{
    ffi::OsString,
    fs, io,
    path::{Path, PathBuf},
};

use disk::{Disk, RealDisk};
use serde::{Deserialize, Serialize};
use tls::authority::fingerprints;

use crate::{
    connect::{choose::HeldSpec, options::TlsOptions},
    outcome::{Failure, REFUSED, USAGE},
};

/// The version of the file's format.
const VERSION: u32 = 1;

/// How to reach one cluster. All paths are absolute once it is saved.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Context {
    pub name: String,
    /// The cluster's name, if it differs from the context's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
    /// The agents, as `HOST:PORT`.
    pub agents: Vec<String>,
    pub cert: Option<PathBuf>,
    pub key: Option<PathBuf>,
    pub cacert: Option<PathBuf>,
    /// The CA directory, if it is on this machine.
    pub pki: Option<PathBuf>,
    /// The spec file, if it is on this machine.
    pub spec: Option<PathBuf>,
    /// The SSH user, if the agents are reached through SSH.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ssh: Option<String>,
}

impl Context {
    pub fn cluster_name(&self) -> &str {
        self.cluster.as_ref().unwrap_or(&self.name)
    }

    /// Changes the context's name, but not the cluster that it belongs to.
    pub fn rename(&mut self, name: &str) {
        self.cluster = Some(self.cluster_name().to_owned()).filter(|cluster| cluster != name);
        name.clone_into(&mut self.name);
    }

    pub fn credentials(&self) -> TlsOptions {
        let Self { cert, key, cacert, .. } = self.clone();
        TlsOptions { cert, key, cacert, context: None }
    }

    /// Whether one of the agents is on this host.
    pub(crate) fn lists(&self, host: &str) -> bool {
        self.agents.iter().any(|address| host_of(address) == host)
    }

    fn with_absolute_paths(mut self) -> io::Result<Self> {
        let Self { cert, key, cacert, pki, spec, .. } = &mut self;
        for path in [cert, key, cacert, pki, spec].into_iter().flatten() {
            *path = std::path::absolute(&path)?;
        }
        Ok(self)
    }

    /// Whether `new` describes the same cluster: it shares a host, and a CA unless the earlier CA
    /// file is gone. During a rotation, a file has two CAs.
    fn is_same_cluster(&self, new: &Self) -> bool {
        let content = |context: &Self| disk::read_small_text(context.cacert.as_ref()?).ok();
        let (earlier, later) = (content(self), content(new));
        let later_cas = fingerprints(later.as_deref().unwrap_or_default());
        let shares_ca = |bundle: &str| fingerprints(bundle).iter().any(|it| later_cas.contains(it));
        new.agents.iter().any(|address| self.lists(host_of(address)))
            && (earlier == later || earlier.as_deref().is_none_or(shares_ca))
    }
}

/// The host of `HOST:PORT`.
pub(crate) fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

/// The content of the contexts file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Contexts {
    version: u32,
    /// The name of the current context.
    pub current: Option<String>,
    #[serde(default, rename = "context", skip_serializing_if = "Vec::is_empty")]
    pub all: Vec<Context>,
}

impl Contexts {
    const EMPTY: Self = Self { version: VERSION, current: None, all: Vec::new() };

    pub fn current(&self) -> Option<&Context> {
        self.find(self.current.as_deref()?)
    }

    pub fn find(&self, name: &str) -> Option<&Context> {
        self.all.iter().find(|context| context.name == name)
    }

    /// The context that the user selected by name.
    pub fn named(&self, name: &str) -> Result<&Context, Failure> {
        self.find(name).ok_or_else(|| {
            let names: Vec<&str> = self.all.iter().map(|context| context.name.as_str()).collect();
            let advice = if names.is_empty() {
                "create it with `etcd-manager context add`".to_owned()
            } else {
                format!("the contexts are {}", names.join(", "))
            };
            Failure::new(USAGE, format!("context {name:?} not found; {advice}"))
        })
    }

    /// The first context that satisfies `is_desired`, trying the current one first.
    pub fn first(&self, is_desired: impl Fn(&Context) -> bool) -> Option<&Context> {
        self.current().into_iter().chain(&self.all).find(|context| is_desired(context))
    }

    /// Whether a context belongs to the spec's cluster. If the cluster's name may be ambiguous, they
    /// must also share an agent.
    pub(crate) fn matches(&self, context: &Context, spec: &HeldSpec) -> bool {
        let is_ambiguous = self.all.iter().any(|it| it.cluster.as_ref() == Some(&spec.cluster));
        let shares_agent = || spec.addresses().iter().any(|it| context.agents.contains(it));
        context.cluster_name() == spec.cluster && (!is_ambiguous || shares_agent())
    }

    /// The context of the spec's cluster.
    pub fn of_cluster(&self, spec: &HeldSpec) -> Option<&Context> {
        self.first(|context| self.matches(context, spec))
    }

    fn insert(&mut self, context: Context) -> Result<(), Failure> {
        let name = context.name.clone();
        match self.all.iter_mut().find(|known| known.name == name) {
            None => self.all.push(context),
            Some(known) if known.is_same_cluster(&context) => {
                let pki = context.pki.clone().or_else(|| known.pki.take());
                let spec = context.spec.clone().or_else(|| known.spec.take());
                *known = Context { pki, spec, ..context };
            }
            Some(known) => {
                let difference = if context.agents.iter().any(|it| known.lists(host_of(it))) {
                    "another CA".to_owned()
                } else {
                    format!("other hosts ({})", known.agents.join(", "))
                };
                let text = format!(
                    "context {name:?} already exists with {difference}; to replace it, run \
                     `etcd-manager context remove {name}` first. To keep both, pass `--as NAME` to \
                     `context add`"
                );
                return Err(Failure::new(REFUSED, text));
            }
        }
        self.current = Some(name);
        Ok(())
    }

    fn parse(text: &str) -> Result<Self, String> {
        if text.trim().is_empty() {
            return Ok(Self::EMPTY);
        }
        let contexts: Self = toml::from_str(text).map_err(|error| error.to_string())?;
        if contexts.version != VERSION {
            return Err(format!("version {} requires a newer etcd-manager", contexts.version));
        }
        for Context { name, agents, cert, key, cacert, .. } in &contexts.all {
            if agents.is_empty() {
                return Err(format!("context {name:?} has no agents"));
            }
            if cert.is_some() != key.is_some() || cert.is_some() != cacert.is_some() {
                return Err(format!("context {name:?} needs all of cert, key and cacert, or none"));
            }
        }
        Ok(contexts)
    }
}

/// The path of the contexts file, given a way to read environment variables.
fn path_from(variable: impl Fn(&str) -> Option<OsString>) -> Option<PathBuf> {
    let path = |name| variable(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    path("ETCD_MANAGER_CONTEXTS").or_else(|| {
        let config = path("XDG_CONFIG_HOME").or_else(|| Some(path("HOME")?.join(".config")))?;
        Some(config.join("etcd-manager/contexts.toml"))
    })
}

pub fn path() -> Option<PathBuf> {
    if crate::workstation::is_replaced() {
        return None;
    }
    std::path::absolute(path_from(|name| std::env::var_os(name))?).ok()
}

/// Reads the contexts file. A missing file has no contexts.
pub fn load() -> Result<Contexts, Failure> {
    path().map_or(Ok(Contexts::EMPTY), |path| read(&path))
}

pub fn read(path: &Path) -> Result<Contexts, Failure> {
    let parsed = match disk::read_small_text(path) {
        Ok(text) => Contexts::parse(&text),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Contexts::EMPTY),
        Err(error) => Err(error.to_string()),
    };
    parsed.map_err(|reason| {
        Failure::failed(format!(
            "cannot read the contexts in {}: {}\nFix the file, or set ETCD_MANAGER_CONTEXTS to \
             another path",
            path.display(),
            reason.trim_end()
        ))
    })
}

/// Changes the contexts file under a lock.
pub fn change(edit: impl FnOnce(&mut Contexts) -> Result<(), Failure>) -> Result<(), Failure> {
    let unset = "cannot locate the contexts file; set HOME or ETCD_MANAGER_CONTEXTS";
    let path = path().ok_or_else(|| Failure::failed(unset))?;
    // Keeps a symbolic link, such as one into a repository of configuration files.
    let path = path.canonicalize().unwrap_or(path);
    let failed = |error| Failure::failed(format!("cannot write {}: {error}", path.display()));
    RealDisk.create_dir_all(path.parent().unwrap_or(&path)).map_err(failed)?;
    let mut lock = path.clone().into_os_string();
    lock.push(".lock");
    let lock = fs::File::create(lock).map_err(failed)?;
    lock.lock().map_err(failed)?;
    let before = read(&path)?;
    let mut after = before.clone();
    edit(&mut after)?;
    if after == before {
        return Ok(());
    }
    let text = toml::to_string(&after).map_err(io::Error::other).map_err(failed)?;
    disk::replace(&RealDisk, &path, text.as_bytes()).map_err(failed)
}

/// Adds or updates a context and makes it current.
///
/// # Errors
/// A different cluster has a context of this name, or the file cannot be written.
pub fn save(context: &Context) -> Result<(), Failure> {
    let context = context.clone().with_absolute_paths()?;
    change(|contexts| contexts.insert(context))
}

/// The context of the spec's cluster.
pub(crate) fn for_cluster(spec: &HeldSpec) -> Result<Option<Context>, Failure> {
    Ok(load()?.of_cluster(spec).cloned())
}

/// The context that `--context` or its environment variable selects.
pub fn selected(tls: &TlsOptions) -> Result<Option<Context>, Failure> {
    tls.context().map(|name| load()?.named(name).cloned()).transpose()
}

/// Replaces the agent list of a context. Errors are ignored, because the file may be read-only and
/// the earlier list still leads to the cluster.
pub(crate) fn set_agents(context: &Context, agents: &[String]) {
    if context.agents == agents || agents.is_empty() {
        return;
    }
    drop(change(|contexts| {
        // Another command may have replaced the context since it was read.
        if let Some(known) = contexts.all.iter_mut().find(|known| *known == context) {
            known.agents = agents.to_vec();
        }
        Ok(())
    }));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn context(name: &str, agents: &[&str]) -> Context {
        let agents = agents.iter().map(|&address| address.to_owned()).collect();
        Context { name: name.to_owned(), agents, ..Context::default() }
    }

    #[test]
    fn clusters_with_one_name_are_distinguished_by_their_agents() {
        let found = |contexts: &Contexts, host: &str| {
            let (cluster, hosts) = ("prod".to_owned(), vec![host.to_owned()]);
            let spec = HeldSpec { cluster, revision: 0, hosts, port: 1 };
            contexts.of_cluster(&spec).map_or_default(|it| it.name.clone())
        };
        let mut contexts = Contexts::EMPTY;
        contexts.insert(context("prod", &["a:1"])).unwrap();
        assert_eq!(found(&contexts, "c"), "prod");
        let mut west = context("prod", &["b:1"]);
        west.rename("west");
        contexts.insert(west).unwrap();
        let contexts = Contexts::parse(&toml::to_string(&contexts).unwrap()).unwrap();
        assert_eq!(["a", "b", "c"].map(|host| found(&contexts, host)), ["prod", "west", ""]);
    }

    #[test]
    fn the_most_specific_variable_locates_the_file() {
        let all = [("ETCD_MANAGER_CONTEXTS", "/c.toml"), ("XDG_CONFIG_HOME", "/x"), ("HOME", "/h")];
        let with = |set: &[(&str, &str)]| {
            path_from(|name| set.iter().find(|it| it.0 == name).map(|it| it.1.into()))
        };
        assert_eq!(with(&all), Some("/c.toml".into()));
        assert_eq!(with(&all[1..]), Some("/x/etcd-manager/contexts.toml".into()));
        let home = [("XDG_CONFIG_HOME", ""), all[2]];
        assert_eq!(with(&home), Some("/h/.config/etcd-manager/contexts.toml".into()));
        assert_eq!(with(&[]), None);
    }

    #[test]
    fn a_different_cluster_of_the_same_name_is_not_replaced() {
        let mut contexts = Contexts::EMPTY;
        contexts.insert(context("prod", &["a:1", "b:1"])).unwrap();
        contexts.insert(context("test", &["t:1"])).unwrap();
        assert_eq!(contexts.insert(context("prod", &["x:1"])).unwrap_err().code, REFUSED);
        assert_eq!(contexts.current().unwrap().name, "test");
        contexts.insert(context("prod", &["b:1", "c:1"])).unwrap();
        assert_eq!(contexts.current().unwrap().agents, ["b:1", "c:1"]);
        assert_eq!(Contexts::parse(&toml::to_string(&contexts).unwrap()), Ok(contexts));
    }

    #[test]
    fn another_ca_means_another_cluster() {
        let dir = tempfile::tempdir().unwrap();
        let with_ca = |file: &str, content: &str| {
            let cacert = dir.path().join(file);
            disk::replace(&RealDisk, &cacert, content.as_bytes()).unwrap();
            Context { cacert: Some(cacert), ..context("prod", &["a:1"]) }
        };
        let first = with_ca("first", "A");
        assert!(first.is_same_cluster(&with_ca("copy", "A")));
        assert!(!first.is_same_cluster(&with_ca("other", "B")));
        let now = base::Clock::wall(&base::SystemClock);
        let old = tls::authority::Authority::create("old", now).unwrap();
        let new = old.succeed("new", now).unwrap();
        let after = with_ca("after", new.certificate());
        assert!(with_ca("both", &new.bundle()).is_same_cluster(&after));
        assert!(!with_ca("old", old.certificate()).is_same_cluster(&after));
    }

    #[test]
    fn invalid_files_are_rejected() {
        let head = "version = 1\n[[context]]\nname = \"a\"\n";
        Contexts::parse(&format!("{head}agents = [\"h:1\"]\n")).unwrap();
        for rest in
            ["agents = []", "agents = [\"h:1\"]\ncert = \"/c\"", "agents = [\"h:1\"]\nca = \"/c\""]
        {
            assert!(Contexts::parse(&format!("{head}{rest}\n")).is_err(), "{rest}");
        }
        assert!(Contexts::parse("version = 2\n").is_err());
    }
}
