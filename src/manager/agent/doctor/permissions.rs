//! Checks every component of the paths that the nodes and the agent use.

use std::{
    ffi::CString,
    fs::{self, Metadata},
    io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use nix::unistd::{Gid, Uid, User, getgrouplist, getgroups};
use spec::ClusterSpec;

use super::{Check, Finding, Subject};

/// The flags that name a file that a node reads.
const READ: [&str; 8] = [
    "cert-file",
    "key-file",
    "trusted-ca-file",
    "client-crl-file",
    "peer-cert-file",
    "peer-key-file",
    "peer-trusted-ca-file",
    "peer-crl-file",
];

/// The way in which a path is used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Use {
    Read,
    /// Read, and to be kept from other users.
    Secret,
    Run,
    /// A directory that is written to, and is created if it is missing.
    Write,
    /// A directory that the agent creates and hands to the user.
    Own,
    /// A key that the agent has issued, and hands to the user before it starts the node.
    Issued,
}

#[derive(Debug)]
struct Account {
    name: String,
    uid: u32,
    groups: Vec<Gid>,
}

impl Account {
    fn own() -> Self {
        let uid = Uid::effective();
        let name = User::from_uid(uid).ok().flatten().map_or_else(|| uid.to_string(), |it| it.name);
        let groups = getgroups().unwrap_or_default().into_iter().chain([Gid::effective()]);
        Self { name, uid: uid.as_raw(), groups: groups.collect() }
    }

    fn named(name: &str) -> Option<Self> {
        let user = User::from_name(name).ok()??;
        let groups = getgrouplist(&CString::new(name).ok()?, user.gid).ok()?;
        Some(Self { name: user.name, uid: user.uid.as_raw(), groups })
    }

    /// Whether the mode grants all of `bits` (read 4, write 2, execute 1).
    fn may(&self, found: &Metadata, bits: u32) -> bool {
        if self.uid == 0 {
            return found.is_dir() || bits & 1 == 0 || found.mode() & 0o111 != 0;
        }
        let in_group = self.groups.iter().any(|group| group.as_raw() == found.gid());
        let shift = if found.uid() == self.uid { 6 } else { 3 * u32::from(in_group) };
        (found.mode() >> shift) & bits == bits
    }
}

/// The secret files of the spec that the agent reads.
pub(super) fn agent_secrets(spec: &ClusterSpec) -> Vec<&PathBuf> {
    let backup = spec.backup.iter().flat_map(|it| it.key_file.iter().chain(&it.credentials_file));
    backup.chain(spec.password_files().into_values()).collect()
}

pub(super) fn check(subject: &Subject) -> Vec<Finding> {
    let own = Account::own();
    let mut findings = Vec::new();
    let agent_paths = agent_paths(subject);
    for (path, how) in &agent_paths {
        // The agent probably runs as another user than this command.
        findings.extend(inspect(path, *how, &own, subject.is_agent || own.uid == 0));
    }
    let user = subject.spec.as_ref().and_then(|spec| spec.user.as_deref());
    let account = user.map_or_else(|| Some(Account::own()), Account::named);
    let mut count = agent_paths.len();
    match account {
        None => findings.push(Finding::problem(
            Check::Permissions,
            format!("user {} does not exist", user.unwrap_or_default()),
            "create the user on this host, or change `user` in the spec",
        )),
        Some(account) if subject.is_agent && own.uid != 0 && own.uid != account.uid => {
            let text = format!(
                "the agent runs as {}, so it cannot start nodes as {}",
                own.name, account.name
            );
            let remedy = "run the agent as root, or remove `user` from the spec";
            findings.push(Finding::problem(Check::Permissions, text, remedy));
        }
        Some(account) => {
            let is_certain = subject.is_agent || own.uid == 0 || user.is_some();
            for (path, how) in node_paths(subject, user.is_some() && own.uid != account.uid) {
                findings.extend(inspect(&path, how, &account, is_certain));
                count += 1;
            }
        }
    }
    let mut distinct = Vec::new();
    for finding in findings {
        if !distinct.contains(&finding) {
            distinct.push(finding);
        }
    }
    if distinct.is_empty() && count > 0 {
        distinct.push(Finding::passed(Check::Permissions, format!("all {count} paths are usable")));
    }
    distinct
}

fn agent_paths(subject: &Subject) -> Vec<(PathBuf, Use)> {
    let written = subject.state_dir.iter().chain(subject.backup_dirs());
    let mut paths: Vec<_> = written.map(|dir| (dir.clone(), Use::Write)).collect();
    let tls = subject.agent_file.as_ref().and_then(|file| file.tls.as_ref());
    if let Some(tls) = tls.filter(|_| !subject.awaits_enrolment()) {
        paths.extend([&tls.certificate, &tls.trusted].map(|file| (file.clone(), Use::Read)));
        paths.push((tls.key.clone(), Use::Secret));
    }
    if let Some(spec) = &subject.spec {
        paths.push((spec.log.dir.clone(), Use::Write));
        paths.extend(agent_secrets(spec).into_iter().map(|file| (file.clone(), Use::Secret)));
        let hooks = [&spec.running.before, &spec.running.after, &spec.recovery.fence];
        paths.extend(hooks.into_iter().flatten().map(|hook| (hook.program.clone(), Use::Run)));
    }
    paths
}

/// `is_handed_over`: whether the nodes run as another user than the agent.
fn node_paths(subject: &Subject, is_handed_over: bool) -> Vec<(PathBuf, Use)> {
    let mut paths = Vec::new();
    for node in subject.nodes() {
        paths.push((node.binary.resolve(&subject.manager), Use::Run));
        let how = if is_handed_over { Use::Own } else { Use::Write };
        paths.extend([&node.data_dir].into_iter().chain(&node.wal_dir).map(|it| (it.clone(), how)));
        if subject.awaits_enrolment() {
            continue;
        }
        for flag in READ {
            let Some(file) = node.flags.get(flag).filter(|it| !it.is_empty()) else { continue };
            let file = PathBuf::from(file);
            let has_issuer = file.with_file_name(tls::issuer::ISSUER_FILE).exists();
            match (flag.ends_with("key-file"), has_issuer) {
                (true, true) => paths.push((file, Use::Issued)),
                (true, false) => paths.push((file, Use::Secret)),
                // The agent creates the revocation list before the first start.
                (false, true) if flag.ends_with("crl-file") && !file.exists() => {}
                (false, _) => paths.push((file, Use::Read)),
            }
        }
    }
    paths
}

/// Walks from the root to `path`, and reports the first component that is in the way. `is_certain`:
/// whether `account` is known to be the one that uses the path.
fn inspect(path: &Path, how: Use, account: &Account, is_certain: bool) -> Option<Finding> {
    let resolved = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let mut steps: Vec<&Path> = resolved.ancestors().chain(path.ancestors().skip(1)).collect();
    steps.retain(|step| !step.as_os_str().is_empty());
    steps.reverse();
    let mut exposed = None;
    for step in steps {
        let is_last = step == resolved;
        let found = match fs::metadata(step) {
            Ok(found) => found,
            Err(error) => return missing(path, step, how, &error, account, is_certain).or(exposed),
        };
        if !found.is_dir() && (!is_last || matches!(how, Use::Write | Use::Own)) {
            let text = format!("{} is not a directory", step.display());
            let remedy = "move that file away, or change the path in the configuration";
            return Some(Finding::problem(Check::Permissions, text, remedy));
        }
        let (bits, verb) = match how {
            _ if !is_last => (1, "enter"),
            Use::Read | Use::Secret => (4, "read"),
            Use::Run => (1, "run"),
            Use::Write => (7, "write to"),
            Use::Own | Use::Issued => (0, "own"),
        };
        if !account.may(&found, bits) {
            return Some(denied(step, &found, verb, account, is_certain));
        }
        let is_secret = is_last && matches!(how, Use::Secret | Use::Issued);
        exposed = exposed.or_else(|| exposure(step, &found, is_secret));
    }
    exposed
}

fn missing(
    path: &Path,
    step: &Path,
    how: Use,
    error: &io::Error,
    account: &Account,
    is_certain: bool,
) -> Option<Finding> {
    if error.kind() != io::ErrorKind::NotFound {
        let text = format!("cannot inspect {}: {error}", step.display());
        return Some(Finding::not_checked(Check::Permissions, text, "run `doctor` as root"));
    }
    match how {
        Use::Own => None,
        Use::Write => {
            let parent = step.parent()?;
            let found = fs::metadata(parent).ok().filter(|found| !account.may(found, 3))?;
            Some(denied(parent, &found, "write to", account, is_certain))
        }
        Use::Read | Use::Secret | Use::Issued | Use::Run => Some(Finding::problem(
            Check::Permissions,
            format!("{} does not exist", path.display()),
            "install it on this host, or correct the path in the configuration",
        )),
    }
}

fn denied(step: &Path, found: &Metadata, verb: &str, who: &Account, is_certain: bool) -> Finding {
    let (name, mode, path) =
        (&who.name, found.mode() & 0o7777, base::shell::word(&step.to_string_lossy()));
    let owner = User::from_uid(found.uid().into()).ok().flatten();
    let owner = owner.map_or_else(|| found.uid().to_string(), |owner| owner.name);
    let text =
        format!("user {name} cannot {verb} {} (owner {owner}, mode {mode:04o})", step.display());
    if !is_certain {
        return Finding::not_checked(Check::Permissions, text, "run `doctor` as the agent's user");
    }
    if rustix::fs::getxattr(step, "system.posix_acl_access", &mut [0_u8; 0]).is_ok() {
        let remedy = format!("its ACL may still grant access; check it with `getfacl {path}`");
        return Finding::not_checked(Check::Permissions, text, remedy);
    }
    let remedy = match verb {
        "enter" | "run" => format!("run `chmod a+x {path}`"),
        "read" => format!("run `chown {name} {path} && chmod u+r {path}`"),
        _ => format!("give user {name} write access to {path}, or choose another directory"),
    };
    Finding::problem(Check::Permissions, text, remedy)
}

/// Warns if any user could read a secret, or replace a component of a path.
fn exposure(step: &Path, found: &Metadata, is_secret: bool) -> Option<Finding> {
    let is_sticky = found.is_dir() && found.mode() & 0o1000 != 0;
    let (verb, change) = if found.mode() & 0o002 != 0 && !is_sticky {
        ("write to", "o-w")
    } else if is_secret && found.mode() & 0o004 != 0 {
        ("read", "o-r")
    } else {
        return None;
    };
    let text = format!("the mode of {} allows every user to {verb} it", step.display());
    let remedy = format!("run `chmod {change} {}`", base::shell::word(&step.to_string_lossy()));
    Some(Finding::warning(Check::Permissions, text, remedy))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::{super::CheckStatus, *};

    #[test]
    fn the_component_at_fault_is_named_even_behind_a_link() {
        let root = tempfile::tempdir().unwrap();
        let [outer, inner, key, link] =
            ["outer", "outer/inner", "outer/inner/key", "link"].map(|it| root.path().join(it));
        fs::create_dir_all(&inner).unwrap();
        fs::File::create(&key).unwrap();
        std::os::unix::fs::symlink(&key, &link).unwrap();
        let chmod = |path: &Path, mode| fs::set_permissions(path, PermissionsExt::from_mode(mode));
        for (path, mode) in [(root.path(), 0o755), (&outer, 0o700), (&inner, 0o755), (&key, 0o644)]
        {
            chmod(path, mode).unwrap();
        }
        let other = Account { name: "other".to_owned(), uid: 54_321, groups: Vec::new() };
        for path in [&key, &link] {
            let remedy = inspect(path, Use::Read, &other, true).unwrap().remedy.unwrap();
            assert_eq!(remedy, format!("run `chmod a+x {}`", outer.display()));
        }
        let result = |how, is_certain| inspect(&key, how, &other, is_certain).map(|it| it.result);
        assert_eq!(result(Use::Read, false), Some(CheckStatus::NotChecked));
        chmod(&outer, 0o711).unwrap();
        assert_eq!(result(Use::Read, true), None);
        assert_eq!(result(Use::Secret, true), Some(CheckStatus::Warning));
        assert_eq!(result(Use::Run, true), Some(CheckStatus::Problem));
    }
}
