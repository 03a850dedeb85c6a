//! Deletes the backup secrets from a host whose last member has left the cluster, so that it cannot
//! read later backups.

use std::path::{Path, PathBuf};

use spec::ClusterSpec;

use crate::{boot::service::CONFIG_DIR, host::Host};

/// Runs after a member's data has been archived. A failure must not fail the removal.
pub(super) fn delete_if_removed(host: &Host, spec: &ClusterSpec) {
    let Some(file) = host.desired.file() else { return };
    let (disk, dir) = (&host.settings.disk, Path::new(CONFIG_DIR));
    let is_other_agent = |name: &str| name.ends_with("-agent.toml");
    // The agent of another cluster may use the same files.
    let is_alone = file.source() == dir.join("agent.toml")
        && disk.list(dir).is_ok_and(|all| !all.iter().any(|it| is_other_agent(&it.name)));
    for path in unneeded(spec, &file.host).filter(|_| is_alone) {
        let text = match disk.remove_file(path) {
            Ok(()) => format!("deleted {}", path.display()),
            Err(error) => format!("cannot delete {}: {error}", path.display()),
        };
        tracing::info!("this host has left the cluster: {text}");
    }
}

/// Store credentials can be issued again. The key goes only if another one can decrypt the backups.
/// Other programs may use files outside the manager's directory.
fn unneeded<'a>(spec: &'a ClusterSpec, host: &str) -> impl Iterator<Item = &'a PathBuf> {
    let backup = spec.backup.as_ref().filter(|_| spec.nodes.iter().all(|it| it.host != host));
    let files = backup.into_iter().flat_map(|backup| {
        let key = backup.key_file.iter().filter(|_| !backup.recipients.is_empty());
        key.chain(&backup.credentials_file)
    });
    files.filter(|path| path.parent() == Some(Path::new(CONFIG_DIR)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_removed_host_loses_secrets_and_never_the_only_key() {
        let mut spec = plan::fixture::spec(1, "[backup]\nto = '/b'");
        let (member, dir) = (spec.nodes[0].host.clone(), Path::new(CONFIG_DIR));
        let backup = spec.backup.as_mut().unwrap();
        (backup.key_file, backup.credentials_file) = (Some(dir.join("k")), Some(dir.join("c")));
        assert_eq!(unneeded(&spec, &member).count(), 0);
        assert_eq!(Vec::from_iter(unneeded(&spec, "removed")), [&dir.join("c")]);
        let backup = spec.backup.as_mut().unwrap();
        backup.recipients.push("offline".to_owned());
        backup.credentials_file = Some("/root/.aws/credentials".into());
        assert_eq!(Vec::from_iter(unneeded(&spec, "removed")), [&dir.join("k")]);
    }
}
