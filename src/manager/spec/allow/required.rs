//! Collects the resources that a node needs from its host: binary, user, variables, and every path
//! in its flags, grouped into read and written paths.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use base::flags;

use crate::{
    cluster::{Binary, ClusterSpec, DataPaths, NodeSpec},
    launch::Launch,
    variables,
};

/// Flags that name a directory that the node owns.
pub(crate) const DIRS: &[&str] = &["data-dir", "wal-dir"];
/// Listen flags. A Unix socket URL writes a file, and removes any existing one.
pub(crate) const LISTEN: &[&str] =
    &["listen-client-http-urls", "listen-client-urls", "listen-metrics-urls", "listen-peer-urls"];
/// The flag that lists log files and streams.
pub(crate) const OUTPUTS: &str = "log-outputs";
/// The values of [`OUTPUTS`] that are not files.
const STREAMS: &[&str] = &["", "default", "stderr", "stdout", "systemd/journal"];
/// Flags that name a file that is read.
pub(crate) const READ: &[&str] = &[
    "cert-file",
    "client-cert-file",
    "client-crl-file",
    "client-key-file",
    "config-file",
    "key-file",
    "peer-cert-file",
    "peer-client-cert-file",
    "peer-client-key-file",
    "peer-crl-file",
    "peer-key-file",
    "peer-trusted-ca-file",
    "trusted-ca-file",
];
/// The flag whose options may name files: `jwt,pub-key=FILE,priv-key=FILE`.
pub(crate) const TOKEN: &str = "auth-token";
const TOKEN_FILES: &[&str] = &["priv-key", "pub-key"];

/// The resources that one node needs.
#[derive(Debug, Default)]
pub(crate) struct RequiredResources {
    /// `None` for `etcd-node`.
    pub(crate) binary: Option<PathBuf>,
    /// `None` for the agent's user.
    pub(crate) user: Option<String>,
    /// The names of variables that the manager did not generate.
    pub(crate) variables: Vec<String>,
    /// The directories that the node owns.
    pub(crate) dirs: Vec<PathBuf>,
    /// Other written paths. An error describes a value whose path cannot be determined.
    pub(crate) written: Vec<Result<PathBuf, String>>,
    pub(crate) read: Vec<PathBuf>,
}

impl RequiredResources {
    pub(crate) fn of_spec(spec: &ClusterSpec, node: &NodeSpec) -> Self {
        let binary = match &node.binary {
            Binary::InTree => None,
            Binary::Path(path) => Some(path.clone()),
        };
        let urls = [&node.listen_client_urls, &node.listen_peer_urls];
        let mut required = Self { binary, user: spec.user.clone(), ..Self::default() };
        required.dirs.push(node.data_dir.clone());
        required.dirs.extend(node.wal_dir.clone());
        required.written.push(Ok(spec.log.dir.clone()));
        urls.into_iter().flatten().for_each(|url| required.add_url(url));
        required.add_environment(&node.environment);
        node.flags.iter().for_each(|(flag, value)| required.add_flag(flag, value));
        required
    }

    pub(crate) fn of_start(launch: &Launch, paths: &DataPaths, log: &Path, in_tree: &Path) -> Self {
        let binary = Some(launch.binary.clone()).filter(|binary| binary != in_tree);
        let mut required = Self { binary, user: launch.user.clone(), ..Self::default() };
        required.dirs.push(paths.data_dir.clone());
        required.dirs.extend(paths.wal_dir.clone());
        required.written.push(Ok(log.to_owned()));
        required.add_environment(&launch.environment);
        for (variable, value) in &launch.environment {
            if let Some(flag) = variable.strip_prefix("ETCD_") {
                required.add_flag(&flag.to_lowercase().replace('_', "-"), value);
            }
        }
        required
    }

    fn add_environment(&mut self, environment: &BTreeMap<String, String>) {
        for (name, value) in environment {
            if variables::is_managers(name) {
                self.read.push(value.into());
            } else if !variables::is_generated(name) {
                self.variables.push(name.clone());
            }
        }
    }

    fn add_flag(&mut self, flag: &str, value: &str) {
        if value.is_empty() {
            return;
        }
        if DIRS.contains(&flag) {
            self.dirs.push(value.into());
        } else if READ.contains(&flag) {
            self.read.push(value.into());
        } else if LISTEN.contains(&flag) {
            value.split(',').for_each(|url| self.add_url(url));
        } else if flag == OUTPUTS {
            let files = value.split(',').filter(|output| !STREAMS.contains(output));
            self.written.extend(files.map(output));
        } else if flag == TOKEN {
            let options = value.split(',').filter_map(|option| option.split_once('='));
            let files = options.filter(|(key, _)| TOKEN_FILES.contains(&key.trim()));
            self.read.extend(files.map(|(_, file)| file.trim().into()));
        }
    }

    fn add_url(&mut self, url: &str) {
        if flags::parse_url(url).is_ok_and(|(scheme, _)| scheme.starts_with("unix")) {
            let reason = format!("{url} is a Unix socket in an unspecified directory");
            self.written.push(Err(reason));
        }
    }
}

/// The files that `[allow] files` must cover on a node's host: the node's, and the agent's secrets.
#[must_use]
pub fn files_read(spec: &ClusterSpec, node: &NodeSpec) -> Vec<PathBuf> {
    let mut files = RequiredResources::of_spec(spec, node).read;
    if let Some(backup) = &spec.backup {
        files.extend(backup.key_file.iter().chain(&backup.credentials_file).cloned());
    }
    files.extend(spec.password_files().into_values().cloned());
    files
}

/// The files that etcd reads because of these flags.
#[must_use]
pub fn files_in_flags(flags: &BTreeMap<String, String>) -> Vec<PathBuf> {
    let mut required = RequiredResources::default();
    for (flag, value) in flags {
        required.add_flag(flag, value);
    }
    required.read
}

/// Accepts only plain absolute paths, because etcd's logger decodes anything that parses as a URL.
fn output(output: &str) -> Result<PathBuf, String> {
    let is_plain = output.starts_with('/') && !output.contains(['%', '?', '#']);
    if is_plain {
        Ok(output.into())
    } else {
        Err(format!("`{OUTPUTS}` contains {output:?}, which is not a plain absolute path"))
    }
}
