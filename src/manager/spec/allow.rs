//! The `[allow]` section of `agent.toml`, which limits what a spec may use on this host. It is
//! checked whenever a spec is accepted, a process is started or a directory is archived, because
//! the limits may have changed since the spec was committed. Each error explains which limit was
//! violated.

mod required;

#[cfg(test)]
mod tests;

use std::{
    fs,
    io::{
        self,
        ErrorKind::{NotADirectory, NotFound},
    },
    path::{Component, Path, PathBuf},
};

use disk::{ARCHIVE, Directory};
use nix::unistd::{Uid, User};

pub use self::required::{files_in_flags, files_read};
use crate::{
    allow::required::RequiredResources,
    cluster::{ClusterSpec, DataPaths, NodeSpec},
    launch::Launch,
    variables,
};

/// The usual `data-roots`.
pub const DATA_ROOTS: [&str; 7] = [
    "/var/lib/etcd-manager",
    "/var/lib/etcd",
    "/var/log/etcd",
    "/var/backups/etcd",
    "/data",
    "/mnt",
    "/srv",
];
/// The usual `files`.
pub const FILE_ROOTS: [&str; 2] = ["/etc/etcd-manager", "/etc/etcd"];

/// The limits on what a spec may use on this host.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Allow {
    /// The name of the only cluster that this host serves. `None` allows any.
    pub cluster: Option<String>,
    /// Allowed binaries, or directories of them, in addition to `etcd-node`.
    pub binaries: Vec<PathBuf>,
    /// The directories under which nodes may write data and logs. `None` allows any.
    pub data_roots: Option<Vec<PathBuf>>,
    /// Allowed hooks, or directories of them.
    pub hooks: Vec<PathBuf>,
    /// The users that nodes may run as. `None` allows any.
    pub users: Option<Vec<String>>,
    /// Allowed environment variables, in addition to the harmless ones. `None` allows any.
    pub environment: Option<Vec<String>>,
    /// The files, or directories of them, that nodes may be configured to read. `None` allows any.
    pub files: Option<Vec<PathBuf>>,
    /// The agent's own directories and key, which no node may use.
    pub own: Vec<PathBuf>,
}

impl Allow {
    /// The limits for a spec that would replace `applied`. Once the nodes have given up root, a new
    /// spec must not regain it through an omitted key. Such a key then allows only the usual paths,
    /// and what `applied` uses.
    fn after(&self, applied: Option<&ClusterSpec>) -> Self {
        let mut allow = self.clone();
        let Some(applied) = applied else { return allow };
        let Some(user) = applied.user.as_ref().filter(|it| *it != "root") else { return allow };
        let (mut roots, mut files) =
            (DATA_ROOTS.map(PathBuf::from).to_vec(), FILE_ROOTS.map(PathBuf::from).to_vec());
        let mut variables = Vec::new();
        roots.push(applied.dir.clone());
        roots.extend(backup_dirs(applied).cloned());
        for node in &applied.nodes {
            let used = RequiredResources::of_spec(applied, node);
            roots.extend(used.dirs.into_iter().chain(used.written.into_iter().flatten()));
            files.extend(files_read(applied, node));
            variables.extend(used.variables);
        }
        allow.users.get_or_insert_with(|| vec![user.clone()]);
        allow.data_roots.get_or_insert(roots);
        allow.files.get_or_insert(files);
        allow.environment.get_or_insert(variables);
        allow
    }

    /// Checks a spec that would replace `applied`, for one of its nodes. That includes the paths
    /// which the agent uses itself, unless their key is set: those are checked at each use.
    pub fn permits_change(
        &self,
        applied: Option<&ClusterSpec>,
        spec: &ClusterSpec,
        node: &NodeSpec,
    ) -> Result<(), String> {
        let allow = self.after(applied);
        allow.permits(spec, node)?;
        if allow.data_roots != self.data_roots {
            backup_dirs(spec).try_for_each(|dir| allow.permits_backup(dir, &node.host))?;
        }
        if allow.files != self.files {
            files_read(spec, node).iter().try_for_each(|it| allow.permits_read(it, &node.host))?;
        }
        Ok(())
    }

    /// Checks that this host may serve the cluster with this name.
    pub fn permits_cluster(&self, name: &str, host: &str) -> Result<(), String> {
        let Some(own) = self.cluster.as_ref().filter(|own| *own != name) else { return Ok(()) };
        Err(format!(
            "{host} is reserved for cluster {own:?}. To use it for {name:?}, change `cluster` \
             under [allow] in its agent.toml and restart that agent"
        ))
    }

    /// Checks that this host may run a hook.
    pub fn permits_hook(&self, hook: &Path, host: &str) -> Result<(), String> {
        if self.hooks.iter().any(|allowed| hook.starts_with(allowed)) {
            return Ok(());
        }
        Err(refusal(&hook.display().to_string(), "hooks", host))
    }

    /// Whether this host may run a binary other than `etcd-node`.
    #[must_use]
    pub fn permits_binary(&self, binary: &Path) -> bool {
        self.binaries.iter().any(|allowed| binary.starts_with(allowed))
    }

    /// Checks that this host may run a node of the spec.
    pub fn permits(&self, spec: &ClusterSpec, node: &NodeSpec) -> Result<(), String> {
        self.permits_cluster(&spec.name, &node.host)?;
        self.check(&RequiredResources::of_spec(spec, node), &node.host)
    }

    /// Checks that this host may start a process, whatever requested it. `in_tree` is the path of
    /// `etcd-node`.
    pub fn permits_start(
        &self,
        launch: &Launch,
        paths: &DataPaths,
        log: &Path,
        in_tree: &Path,
        host: &str,
    ) -> Result<(), String> {
        self.check(&RequiredResources::of_start(launch, paths, log, in_tree), host)
    }

    /// Checks that a directory may be archived. Links are resolved again, because they may have
    /// changed since the node started.
    pub fn permits_archive(&self, dir: &Path, host: &str) -> Result<(), String> {
        self.check_dir(dir, host)?;
        let directory =
            Directory::find(dir).map_err(|error| format!("{}: {error}", dir.display()))?;
        is_no_link(&directory.archive_root())
    }

    /// Checks that a remote client may list and purge an archive directory.
    pub fn permits_archive_dir(&self, dir: &Path, host: &str) -> Result<(), String> {
        if dir.file_name() != Some(ARCHIVE.as_ref()) {
            return Err(format!("{} is not named {ARCHIVE:?}", dir.display()));
        }
        self.check_written(dir, host)?;
        is_no_link(dir)
    }

    /// Checks that backups may be written to a directory.
    pub fn permits_backup(&self, dir: &Path, host: &str) -> Result<(), String> {
        self.check_dir(dir, host).map(drop)
    }

    /// Checks that the agent may read a file that the spec names.
    pub fn permits_read(&self, file: &Path, host: &str) -> Result<(), String> {
        self.check_read(file, host)
    }

    fn check(&self, required: &RequiredResources, host: &str) -> Result<(), String> {
        if let Some(binary) = &required.binary
            && !self.permits_binary(binary)
        {
            return Err(format!(
                "{} is not among the `binaries` that agent.toml on {host} allows. Install and allow it with `etcd-manager apply --ssh root --copy FILE`. Without SSH, install it on each host, add it under [allow] there (usually /etc/etcd-manager/agent.toml) and restart that agent",
                binary.display()
            ));
        }
        self.check_user(required.user.as_deref(), Uid::effective(), host)?;
        if let Some(allowed) = &self.environment {
            let is_allowed = |name: &String| variables::is_harmless(name) || allowed.contains(name);
            if let Some(name) = required.variables.iter().find(|name| !is_allowed(name)) {
                return Err(refusal(&format!("the variable {name}"), "environment", host));
            }
        }
        for dir in &required.dirs {
            self.check_dir(dir, host)?;
        }
        for file in &required.written {
            let file = file.as_ref().map_err(|reason| {
                format!("{reason}, so it cannot be checked against the paths that agent.toml on {host} allows")
            })?;
            self.check_written(file, host)?;
        }
        required.read.iter().try_for_each(|file| self.check_read(file, host))
    }

    /// Checks a directory that a node will own entirely.
    fn check_dir(&self, dir: &Path, host: &str) -> Result<(), String> {
        let found = self.check_written(dir, host)?;
        match self.own.iter().filter_map(|own| real(own).ok()).find(|own| own.starts_with(&found)) {
            Some(own) => Err(format!(
                "{} contains {}, which is reserved for the agent",
                dir.display(),
                own.display()
            )),
            None => Ok(()),
        }
    }

    /// Checks a path that will be written, and returns it with links resolved.
    fn check_written(&self, path: &Path, host: &str) -> Result<PathBuf, String> {
        self.resolve_within(path, self.data_roots.as_deref(), |path| {
            format!("{path} is outside the `data-roots` that agent.toml on {host} allows")
        })
    }

    fn check_read(&self, path: &Path, host: &str) -> Result<(), String> {
        self.resolve_within(path, self.files.as_deref(), |path| refusal(path, "files", host))
            .map(drop)
    }

    /// Resolves a path that must lead under one of `roots`. A reader can submit any path, so the
    /// error for one outside the roots reveals neither its type nor its target.
    fn resolve_within(
        &self,
        path: &Path,
        roots: Option<&[PathBuf]>,
        outside: impl Fn(&str) -> String,
    ) -> Result<PathBuf, String> {
        let resolved = real(path).and_then(|found| {
            if is_below(&found, &self.own) {
                return Err(format!("{} is reserved for the agent", with_target(path, &found)));
            }
            if roots.is_some_and(|roots| !is_below(&found, roots)) {
                return Err(outside(&with_target(path, &found)));
            }
            Ok(found)
        });
        let is_unlisted =
            |roots: &[PathBuf]| !roots.iter().chain(&self.own).any(|root| path.starts_with(root));
        if resolved.is_err() && is_plain(path) && roots.is_some_and(is_unlisted) {
            return Err(outside(&path.display().to_string()));
        }
        resolved
    }

    fn check_user(&self, desired: Option<&str>, agent: Uid, host: &str) -> Result<(), String> {
        let Some(users) = &self.users else { return Ok(()) };
        let own = || match User::from_uid(agent) {
            Ok(Some(user)) => user.name,
            _ => agent.to_string(),
        };
        let name = desired.map_or_else(own, str::to_owned);
        if users.contains(&name) {
            return Ok(());
        }
        Err(refusal(&format!("user {name}"), "users", host))
    }
}

fn backup_dirs(spec: &ClusterSpec) -> impl Iterator<Item = &PathBuf> {
    spec.backup.iter().flat_map(|backup| backup.to.iter().chain(&backup.scratch))
}

fn is_no_link(archive: &Path) -> Result<(), String> {
    if fs::symlink_metadata(archive).is_ok_and(|found| found.is_symlink()) {
        return Err(format!(
            "cannot use {} as an archive directory: it is a symbolic link",
            archive.display()
        ));
    }
    Ok(())
}

fn refusal(what: &str, key: &str, host: &str) -> String {
    format!(
        "{what} is not among the `{key}` that agent.toml on {host} allows; add it under [allow] there (usually /etc/etcd-manager/agent.toml) and restart that agent. Other hosts may need the same change"
    )
}

/// Formats a path, with its resolved form if that differs.
fn with_target(path: &Path, found: &Path) -> String {
    if path == found {
        return path.display().to_string();
    }
    format!("{} (which resolves to {})", path.display(), found.display())
}

/// Whether a path is absolute and has no `..`.
fn is_plain(path: &Path) -> bool {
    path.is_absolute() && path.components().all(|part| part != Component::ParentDir)
}

/// Resolves all links in a path. Components that do not exist yet are appended to the last one that
/// does.
///
/// # Errors
/// The path is relative, contains `..`, or has a dangling link, so its eventual target is unknown.
pub(crate) fn real(path: &Path) -> Result<PathBuf, String> {
    let describe = |error: io::Error| format!("{}: {error}", path.display());
    if !is_plain(path) {
        return Err(format!("{} must be an absolute path without `..`", path.display()));
    }
    let mut found = path;
    let mut missing = Vec::new();
    loop {
        match fs::symlink_metadata(found) {
            Ok(_) => {
                let mut whole = found.canonicalize().map_err(describe)?;
                whole.extend(missing.iter().rev());
                return Ok(whole);
            }
            Err(error) if matches!(error.kind(), NotFound | NotADirectory) => {
                let (Some(parent), Some(name)) = (found.parent(), found.file_name()) else {
                    return Err(describe(error));
                };
                missing.push(name);
                found = parent;
            }
            Err(error) => return Err(describe(error)),
        }
    }
}

/// Whether a resolved path is at or under one of the roots. A root that cannot be resolved matches
/// nothing. The roots are resolved only if necessary, because another one may be on a hung mount.
fn is_below(found: &Path, roots: &[PathBuf]) -> bool {
    roots.iter().any(|root| root.is_absolute() && found.starts_with(root))
        || roots.iter().filter_map(|root| real(root).ok()).any(|root| found.starts_with(root))
}
