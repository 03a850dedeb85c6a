//! Lists what the backups lack for a rebuild. `status`, the drill and `init --from` all use this
//! check, so that they agree. Pure.
//!
//! Stock etcd is checked where the stores are read, because its copy is not part of the kit.

use std::{
    collections::BTreeSet,
    fmt,
    path::{Component, Path, PathBuf},
};

use sha2::{Digest, Sha256};
use spec::{ClusterSpec, NodeSpec};

/// Something that a rebuild needs, and that the backups do not provide.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Missing {
    Ca,
    /// The stored CA is not one that the hosts trust.
    CurrentCa,
    /// Managed certificates without `renew` cannot be issued by enrolment.
    Renewal,
    /// One of [`secrets`], which belong in the CA archive.
    Secret(PathBuf),
    /// One of [`node_files`].
    NodeFile(PathBuf),
    Hook(PathBuf),
}

/// `ca` is the fingerprint of the stored CA, and `trusted` those of the hosts' CAs. `is_stored`
/// reports whether the backups have the hosts' file at a path.
pub fn missing(
    spec: &ClusterSpec,
    ca: Option<&str>,
    trusted: &[String],
    is_stored: impl Fn(&Path) -> bool,
) -> BTreeSet<Missing> {
    let mut all = BTreeSet::new();
    match ca {
        None => all.extend([Missing::Ca]),
        Some(ca) if trusted.iter().all(|it| it != ca) => all.extend([Missing::CurrentCa]),
        Some(_) => all.extend(secrets(spec).into_iter().map(|it| Missing::Secret(it.to_owned()))),
    }
    all.extend((spec.pki.is_some() && spec.renewal.is_none()).then_some(Missing::Renewal));
    all.extend(spec.nodes.iter().flat_map(|node| node_files(spec, node)).map(Missing::NodeFile));
    let hooks = [&spec.running.before, &spec.running.after, &spec.recovery.fence];
    all.extend(hooks.into_iter().flatten().map(|hook| Missing::Hook(hook.program.clone())));
    all.retain(|it| !it.path().is_some_and(&is_stored));
    all
}

/// The paths of the secrets that the spec expects on every host.
pub fn secrets(spec: &ClusterSpec) -> BTreeSet<&Path> {
    let backup = spec.backup.iter().flat_map(|it| it.key_file.iter().chain(&it.credentials_file));
    backup.chain(spec.password_files().into_values()).map(PathBuf::as_path).collect()
}

/// The files that a node reads and the manager does not issue, such as its own certificates.
pub fn node_files(spec: &ClusterSpec, node: &NodeSpec) -> BTreeSet<PathBuf> {
    let secrets = secrets(spec);
    let issued = spec.pki.as_ref().map(|pki| pki.join(spec::tls::HOSTS_DIR));
    let is_own = |file: &PathBuf| {
        !secrets.contains(&**file) && !issued.as_ref().is_some_and(|dir| file.starts_with(dir))
    };
    spec::files_read(spec, node).into_iter().filter(is_own).collect()
}

impl Missing {
    /// The file on the hosts, if the operator can supply it during the rebuild.
    pub fn path(&self) -> Option<&Path> {
        match self {
            Self::Ca | Self::CurrentCa | Self::Renewal => None,
            Self::Secret(path) | Self::NodeFile(path) | Self::Hook(path) => Some(path),
        }
    }

    /// The step that completes the backups. `None` for a file that they never hold.
    pub fn remedy(&self) -> Option<String> {
        match self {
            Self::Ca | Self::CurrentCa => Some(
                "Run `etcd-manager apply` on a workstation, in a clone with `--offline-key FILE`"
                    .to_owned(),
            ),
            Self::Renewal => Some("Turn on renewal (docs/access/certificates.md)".to_owned()),
            Self::Secret(path) => Some(format!(
                "Copy it from a host to pki/host-files{} on a workstation, and run `etcd-manager apply`, in a clone with `--offline-key FILE`",
                path.display()
            )),
            Self::NodeFile(_) | Self::Hook(_) => None,
        }
    }
}

impl fmt::Display for Missing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ca => f.write_str("the CA is not stored with the backups yet"),
            Self::CurrentCa => f.write_str("the CA that is stored with the backups is outdated"),
            Self::Renewal => f.write_str(
                "the spec lacks `renew = true` under [tls], so new hosts cannot be enrolled",
            ),
            Self::Secret(path) | Self::NodeFile(path) | Self::Hook(path) => {
                write!(f, "the backups do not include {}", path.display())
            }
        }
    }
}

/// The files that the operator must keep, because the backups never hold them.
pub fn own_files(missing: &BTreeSet<Missing>) -> Vec<String> {
    let own = missing.iter().filter(|it| it.remedy().is_none());
    own.filter_map(Missing::path).map(|path| path.display().to_string()).collect()
}

/// A Bloom filter of the secrets' paths in a CA archive. It travels in the archive's digest, because
/// the agents cannot decrypt the archive. It never misses a path that was added.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoredPaths(u128);

impl StoredPaths {
    pub fn of<'a>(paths: impl IntoIterator<Item = &'a Path>) -> Self {
        let mut bits = 0;
        for path in paths {
            let names = path.components().filter(|it| matches!(it, Component::Normal(_)));
            let hash = Sha256::digest(names.collect::<PathBuf>().as_os_str().as_encoded_bytes());
            bits = hash[..4].iter().fold(bits, |bits, byte| bits | 1 << (byte % 128));
        }
        Self(bits)
    }

    /// Reads `CONTENT+PATHS.SECRETS`. The digest of an earlier release counts as having every path.
    pub fn in_digest(digest: &str) -> Self {
        let text = digest.split_once('+').and_then(|(_, rest)| rest.split('.').next());
        Self(text.and_then(|it| u128::from_str_radix(it, 16).ok()).unwrap_or(u128::MAX))
    }

    pub fn contains(self, path: &Path) -> bool {
        Self::of([path]).0 & !self.0 == 0
    }
}

impl fmt::Display for StoredPaths {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "+{:032x}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lacks(tables: &str, ca: Option<&str>, stored: &str) -> Vec<Missing> {
        let text = format!("[cluster]\nname = 'c'\n[[node]]\nname = 'n'\nhost = 'h'\n{tables}");
        let spec = spec::parse("/c/cluster.toml".as_ref(), &text).unwrap().spec;
        Vec::from_iter(missing(&spec, ca, &["f1".to_owned()], |it| it == Path::new(stored)))
    }

    #[test]
    fn only_managed_certificates_need_renewal() {
        let managed = "[tls]\nmode = 'managed'\n";
        assert_eq!(lacks("", Some("f1"), ""), []);
        assert_eq!(lacks(&format!("{managed}renew = true"), Some("f1"), ""), []);
        assert_eq!(lacks(managed, Some("f0"), ""), [Missing::CurrentCa, Missing::Renewal]);
        assert_eq!(lacks("", None, ""), [Missing::Ca]);
    }

    #[test]
    fn the_files_of_an_adopted_cluster_are_named_unless_they_are_stored() {
        let tables = "binary = '/etcd'\n[auth]\nuser = 'root'\npassword-file = '/password'\n\
            [tls]\nmode = 'files'\ncert-file = '/{node}.pem'\nkey-file = '/key'\ntrusted-ca-file = '/ca'";
        let all = lacks(tables, Some("f1"), "/etcd");
        assert_eq!(all[0], Missing::Secret("/password".into()));
        assert_eq!(own_files(&all.into_iter().collect()), ["/ca", "/key", "/n.pem"]);
        assert_eq!(lacks(tables, Some("f1"), "/password")[0], Missing::NodeFile("/ca".into()));
    }

    #[test]
    fn a_digest_shows_which_secrets_are_stored() {
        let [key, password] = ["/etc/key", "/etc/password"].map(Path::new);
        let stored =
            StoredPaths::in_digest(&format!("ab{}.cd", StoredPaths::of([Path::new("etc/key")])));
        assert!(stored.contains(key) && !stored.contains(password));
        assert!(StoredPaths::in_digest("ab.cd").contains(password));
    }
}
