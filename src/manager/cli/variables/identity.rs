//! Chooses the client certificate that `endpoints` prints for a cluster with managed TLS. The
//! hosts' own client certificates act as etcd's `root` user, so applications should not get them.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    path::{Path, PathBuf},
    time::SystemTime,
};

use ops::{
    connect::context::Context,
    outcome::{Failure, USAGE},
};
use spec::{ClusterSpec, tls::BUNDLE_FILE};

/// The value of `--client` that selects the host's certificate.
const ROOT: &str = "root";
const ISSUE: &str = "`etcd-manager pki issue NAME --for client`";
const ADD_USER: &str = "`etcd-manager user add NAME --prefix PREFIX`";

/// The CA file, certificate and key.
pub(super) type Files = [PathBuf; 3];

/// The certificates that are readable on this machine.
#[derive(Debug, Default)]
pub(super) struct Available {
    /// Unexpired certificates from `pki issue NAME --for client`, by name.
    clients: BTreeMap<String, Files>,
    /// The user's own certificate, from the context. Nodes refuse a reader's, so it is left out.
    own: Option<Files>,
    /// The common name in it.
    own_name: String,
    /// Whether the spec declares users, so that a new certificate alone grants nothing.
    needs_user: bool,
}

impl Available {
    pub(super) fn find(spec: &ClusterSpec, context: Option<&Context>, now: SystemTime) -> Self {
        let own =
            context.and_then(|it| Some([it.cacert.clone()?, it.cert.clone()?, it.key.clone()?]));
        let own = own.filter(|[_, certificate, _]| !is_reader(certificate));
        let dirs = spec.pki.iter().chain(context.and_then(|context| context.pki.as_ref()));
        // A colleague's context does not name the directory that `--offline-key` fills.
        let fetched =
            Some(spec.source.with_file_name("pki")).filter(|it| pki::store::is_keyless(it));
        let people =
            fetched.iter().chain(dirs).filter_map(|dir| fs::read_dir(dir.join("people")).ok());
        let client = |entry: fs::DirEntry| {
            Some((entry.file_name().into_string().ok()?, client_in(&entry.path(), now)?))
        };
        let leaf =
            own.as_ref().and_then(|it| tls::authority::inspect(&it[1]).ok()?.into_iter().next());
        let own_name = leaf.map_or_default(|it| it.common_name);
        let clients = people.flatten().flatten().filter_map(client).collect();
        Self { clients, own, own_name, needs_user: !spec.accounts.is_empty() }
    }

    /// For a spec that declares users: the caller's own identity, which is never an application's.
    pub(super) fn personal(&self, spec: &ClusterSpec, has_root: bool) -> Option<Choice<'_>> {
        let name = &self.own_name;
        let is_user = spec.accounts.users.contains_key(name);
        let (files, what) = match &self.own {
            Some(own) if is_user => (Some(own), format!("your own certificate, as user {name}")),
            _ if spec.accounts.is_empty() => return None,
            _ if has_root => (None, "a host's certificate, as user root".to_owned()),
            _ if self.clients.contains_key(ROOT) => {
                (self.clients.get(ROOT), "the certificate of user root".to_owned())
            }
            own => (
                Some(own.as_ref()?),
                format!(
                    "your own certificate; `etcd-manager user add {name} --role root` gives it an etcd user"
                ),
            ),
        };
        Some((files, Some(format!("using {what}. --client selects an application's"))))
    }
}

fn is_reader(file: &Path) -> bool {
    let chain = tls::authority::inspect(file).unwrap_or_default();
    chain.first().is_some_and(|leaf| leaf.role() == Some(tls::Role::Reader))
}

fn client_in(dir: &Path, now: SystemTime) -> Option<Files> {
    let files = [BUNDLE_FILE, "client.pem", "client-key.pem"].map(|name| dir.join(name));
    let certificate = tls::authority::inspect(&files[1]).ok()?.into_iter().next()?;
    let is_readable = files.iter().all(|file| File::open(file).is_ok());
    (is_readable && certificate.role().is_none() && now < certificate.not_after).then_some(files)
}

/// The facts about the cluster and this machine that affect the choice.
#[derive(Debug, Clone, Copy)]
pub(super) struct Situation {
    /// Whether a host's client certificate and key are readable here.
    pub(super) has_root: bool,
    /// Whether the spec has `[auth]`, so that another certificate has other permissions.
    pub(super) has_auth: bool,
}

/// The files to print, where `None` means the host's, and a note for standard error.
pub(super) type Choice<'a> = (Option<&'a Files>, Option<String>);

pub(super) fn choose<'a>(
    available: &'a Available,
    requested: Option<&str>,
    situation: Situation,
) -> Result<Choice<'a>, Failure> {
    let Available { clients, own, own_name, needs_user } = available;
    let names = clients.keys().cloned().collect::<Vec<_>>().join(", ");
    let advice = if clients.is_empty() {
        let command = if *needs_user { ADD_USER } else { ISSUE };
        format!("give each application its own with {command}")
    } else {
        format!("select another with --client ({names})")
    };
    if let Some(name) = requested {
        return match clients.get(name) {
            None if own.is_some() && name == own_name => Ok((own.as_ref(), None)),
            None if name == ROOT && !situation.has_root => {
                let note = "warning: a host's certificate is not readable here. To act as root from this machine, run `etcd-manager pki issue root --for client`";
                Ok((None, Some(note.to_owned())))
            }
            None if name != ROOT => {
                let text =
                    format!("no valid client certificate {name:?} is on this machine; {advice}");
                Err(Failure::new(USAGE, text))
            }
            files => Ok((files, None)),
        };
    }
    let keeps_root = situation.has_root && situation.has_auth;
    let (files, what) = match (clients.first_key_value(), own) {
        (Some((name, files)), _) if !keeps_root => {
            let note = format!(
                "using the certificate of client {name}; --client selects another, or `root`"
            );
            return Ok((Some(files), Some(note)));
        }
        (_, Some(own)) if !situation.has_root => (Some(own), "your own certificate"),
        _ if !situation.has_root => (
            None,
            "the paths of a host's certificate, which is not readable here. Nodes refuse a reader's certificate",
        ),
        _ => (None, "a host's certificate, which acts as etcd's root user"),
    };
    Ok((files, Some(format!("using {what}; {advice}"))))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(name: &str) -> Files {
        [name; 3].map(PathBuf::from)
    }

    fn chosen(
        clients: &[&str],
        requested: Option<&str>,
        (has_root, has_auth): (bool, bool),
    ) -> String {
        let clients = clients.iter().map(|&name| (name.to_owned(), files(name))).collect();
        let (own, own_name) = (Some(files("own")), "admin".to_owned());
        let available = Available { clients, own, own_name, needs_user: false };
        match choose(&available, requested, Situation { has_root, has_auth }) {
            Ok((Some(files), _)) => files[1].display().to_string(),
            Ok((None, _)) => "host".to_owned(),
            Err(failure) => failure.code.to_string(),
        }
    }

    #[test]
    fn a_client_certificate_is_preferred_unless_it_would_lose_permissions() {
        assert_eq!(chosen(&["web", "api"], None, (true, false)), "api");
        assert_eq!(chosen(&["web"], None, (true, true)), "host");
        assert_eq!(chosen(&[], None, (true, false)), "host");
        assert_eq!(chosen(&[], None, (false, false)), "own");
    }

    #[test]
    fn a_name_selects_exactly_that_certificate() {
        assert_eq!(chosen(&["web", "api"], Some("web"), (true, true)), "web");
        assert_eq!(chosen(&["web"], Some("root"), (true, false)), "host");
        assert_eq!(chosen(&["web"], Some("admin"), (false, false)), "own");
        assert_eq!(chosen(&["web"], Some("wbe"), (true, false)), "2");
    }

    #[test]
    fn the_advice_for_a_missing_certificate_also_creates_a_user_if_one_is_needed() {
        for (needs_user, command) in [(false, ISSUE), (true, ADD_USER)] {
            let available = Available { needs_user, ..Available::default() };
            let situation = Situation { has_root: false, has_auth: needs_user };
            let failure = choose(&available, Some("web"), situation).unwrap_err();
            assert!(failure.text.contains(command), "{}", failure.text);
        }
    }
}
