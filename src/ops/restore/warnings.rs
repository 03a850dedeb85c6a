//! Warns before a restore weakens access control.

use backup::{Catalog, Manifest, SnapshotFacts};
use spec::{ClusterSpec, Lineage};
use tonic::transport::Channel;
use wire::agentpb::EvidenceResponse;
use wire::agentpb::agent_client::AgentClient;

use super::{RestoreRequest, source::RestoreSource};
use crate::{
    catalog::discover::ClusterBackups,
    outcome::{Failure, REFUSED},
    reporter::Reporter,
};

const DISABLES: &str = "warning: this restore DISABLES AUTHENTICATION: every client will be able to read and write all keys. Afterwards, check the users and roles and run `etcd-manager ctl auth enable`.";
const MAY_DISABLE: &str = "warning: this restore may disable authentication or bring back other users, roles and passwords: it is not known in advance whether its source has authentication enabled. Afterwards, check with `etcd-manager ctl user list`.";
const REVERTS: &str = "warning: this restore replaces users, roles and passwords with those of the restored state. Deleted users, revoked permissions and old passwords may become valid again. Afterwards, repeat those changes.";
const UNREPORTED: &str = "warning: this restore may disable authentication or bring back other users, roles and passwords: the agent does not report the current ones, for example because it is an older version. Afterwards, check with `etcd-manager ctl user list`.";

/// The access control of a cluster or a snapshot. `None` means unknown.
#[derive(Debug, Clone, Default)]
pub(super) struct Access {
    enabled: Option<bool>,
    version: Option<AuthVersion>,
    /// The version in the backup from which the cluster was last restored.
    restored: Option<AuthVersion>,
}

/// Identifies a set of users and roles. Auth revisions are comparable only within one epoch of one cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
struct AuthVersion {
    uuid: String,
    epoch: u64,
    revision: u64,
}

impl Access {
    /// The cluster's access control, if the agent reports it.
    fn of_cluster(
        found: &EvidenceResponse,
        lineage: Option<&Lineage>,
        catalog: &Catalog,
    ) -> Option<Self> {
        let version = lineage.zip(found.auth_revision).map(|(lineage, revision)| AuthVersion {
            uuid: lineage.uuid.to_string(),
            epoch: lineage.epoch.get(),
            revision,
        });
        let recipe = serde_json::from_str::<agent::SnapshotRecipe>(&found.epoch_recipe).ok();
        let restored = recipe.and_then(|recipe| {
            let mut all = catalog.listed_backups().filter_map(|it| it.manifest.as_ref().ok());
            let base = all.find(|it| it.id == recipe.backup && it.snapshot.sha256 == recipe.sha256);
            Self::of_backup(base?).version
        });
        Some(Self { enabled: Some(found.auth_enabled?), version, restored })
    }

    /// Whether the users and roles are known to be those of `other`. A restore keeps the auth revision, and every change raises it.
    fn has(&self, other: &AuthVersion) -> bool {
        let is_inherited = self.restored.as_ref() == Some(other);
        self.version
            .as_ref()
            .is_some_and(|own| own == other || is_inherited && own.revision == other.revision)
    }

    fn of_backup(manifest: &Manifest) -> Self {
        let Manifest { id, uuid, facts, .. } = manifest;
        let version =
            AuthVersion { uuid: uuid.clone(), epoch: id.epoch, revision: facts.auth_revision };
        Self { enabled: facts.auth_enabled, version: Some(version), restored: None }
    }

    fn of_source(source: &RestoreSource<'_>) -> Self {
        let of_file =
            |facts: &SnapshotFacts| Self { enabled: facts.auth_enabled, ..Self::default() };
        match source {
            RestoreSource::Backup(point) => Self::of_backup(point.manifest),
            RestoreSource::File { facts, .. } => of_file(facts),
            // A log may hold changes that the database lacks.
            RestoreSource::Dir { saved, .. } => {
                saved.facts.as_ref().filter(|_| !saved.has_log).map_or_default(of_file)
            }
        }
    }
}

/// Refuses to set up hosts for a state that may lack the authentication of the spec.
pub(super) fn require_auth(
    source: &RestoreSource<'_>,
    spec: &ClusterSpec,
    arguments: &RestoreRequest,
) -> Result<(), Failure> {
    let has_auth = Access::of_source(source).enabled == Some(true);
    if has_auth || spec.accounts.enabled != Some(true) || arguments.allow_weaker_auth {
        return Ok(());
    }
    let text = "no host was changed: the spec enables authentication, but this state is not known to have it enabled. Select another state, or pass --allow-weaker-auth and run `etcd-manager apply` afterwards";
    Err(Failure::new(REFUSED, text))
}

/// The same as [`weaker_auth`], for an existing cluster. While that serves, its latest backup may be out of date.
pub(super) fn weaker_auth_than_cluster(
    source: &RestoreSource<'_>,
    found: &EvidenceResponse,
    lineage: Option<&Lineage>,
    cluster_backups: &ClusterBackups,
) -> Option<&'static str> {
    let warning = weaker_auth(
        source,
        Access::of_cluster(found, lineage, &cluster_backups.catalog),
        cluster_backups,
    );
    warning.or_else(|| (found.serves && found.auth_enabled.is_none()).then_some(UNREPORTED))
}

/// A warning if restoring `source` may weaken access control. Without `current`, the latest backup stands for the cluster.
pub(super) fn weaker_auth(
    source: &RestoreSource<'_>,
    current: Option<Access>,
    cluster_backups: &ClusterBackups,
) -> Option<&'static str> {
    let backups = cluster_backups.catalog.listed_backups();
    let latest = backups.filter_map(|backup| backup.manifest.as_ref().ok()).max_by_key(|it| it.id);
    let current = current.or_else(|| latest.map(Access::of_backup))?;
    compare(&current, &Access::of_source(source))
}

fn compare(current: &Access, restored: &Access) -> Option<&'static str> {
    if current.enabled != Some(true) {
        return None;
    }
    match restored.enabled {
        Some(false) => Some(DISABLES),
        None => Some(MAY_DISABLE),
        Some(true) if restored.version.as_ref().is_some_and(|it| current.has(it)) => None,
        Some(true) => Some(REVERTS),
    }
}

/// Prints the warning, if any, and, at a terminal, asks for confirmation. Without a terminal the restore continues.
pub(super) fn confirm_weaker_auth(
    warning: Option<&str>,
    may_ask: bool,
    arguments: &RestoreRequest,
    reporter: &mut dyn Reporter,
) -> Result<(), Failure> {
    let Some(warning) = warning else { return Ok(()) };
    reporter.error(warning);
    let asks = may_ask && reporter.can_ask() && !arguments.dry_run && !arguments.allow_weaker_auth;
    if asks && !reporter.confirm("Restore with weaker access control?")? {
        let text = "nothing was changed; pass `--allow-weaker-auth` to skip this question";
        return Err(Failure::new(REFUSED, text));
    }
    Ok(())
}

/// Asks before a state is taken for the last one, although a directory could not be read.
pub(super) fn confirm_incomplete(
    source: &RestoreSource<'_>,
    backups: &ClusterBackups,
    arguments: &RestoreRequest,
    reporter: &mut dyn Reporter,
) -> Result<(), Failure> {
    let (RestoreSource::Backup(point), selector) = (source, &arguments.selector) else {
        return Ok(());
    };
    // The state at a time has a note unless it is known exactly.
    let is_last = selector.is_latest() || selector.at.is_some() && point.note.is_some();
    if !backups.has_unreadable || !is_last {
        return Ok(());
    }
    let revision = point.state.revision;
    let text = format!(
        "a backup directory cannot be read or has disappeared, and it may have writes after revision {revision}. Mount it or make it readable, or pass `--revision {revision}` to restore without it"
    );
    // R21
    if reporter.can_ask() {
        reporter.warning(&text);
        if arguments.dry_run || reporter.confirm("Restore without that directory?")? {
            return Ok(());
        }
    }
    Err(Failure::new(REFUSED, format!("nothing was changed: {text}")))
}

/// Points out that a restore does not apply the spec's users and roles.
pub(super) async fn account_drift(agent: &mut AgentClient<Channel>, reporter: &mut dyn Reporter) {
    let Ok(Some(applied)) = crate::connect::applied_spec(agent, "").await else { return };
    if spec::parse(applied.source.as_ref(), &applied.text)
        .is_ok_and(|it| !it.spec.accounts.is_empty())
    {
        reporter.note("users, roles and whether authentication is enabled now come from the restored data. `etcd-manager status` shows any difference from the spec, and the command that corrects it");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn access(enabled: Option<bool>, epoch: u64, revision: u64) -> Access {
        Access {
            enabled,
            version: Some(AuthVersion { uuid: String::new(), epoch, revision }),
            restored: None,
        }
    }

    #[test]
    fn only_identical_access_control_is_restored_without_a_warning() {
        let current = access(Some(true), 2, 5);
        let warning = |restored| compare(&current, &restored);
        assert_eq!(warning(access(Some(true), 2, 5)), None);
        assert_eq!(warning(access(Some(false), 2, 5)), Some(DISABLES));
        assert_eq!(warning(access(None, 2, 5)), Some(MAY_DISABLE));
        assert_eq!(warning(access(Some(true), 2, 4)), Some(REVERTS));
        assert_eq!(warning(access(Some(true), 1, 5)), Some(REVERTS));
        let unknown = Access { enabled: Some(true), ..Access::default() };
        assert_eq!(compare(&unknown, &unknown), Some(REVERTS));
    }

    #[test]
    fn accounts_that_have_not_changed_since_a_restore_are_those_of_its_source() {
        let source = access(Some(true), 1, 5);
        let at = |revision| Access {
            restored: source.version.clone(),
            ..access(Some(true), 2, revision)
        };
        assert_eq!(compare(&at(5), &source), None);
        assert_eq!(compare(&at(6), &source), Some(REVERTS));
        assert_eq!(compare(&at(6), &access(Some(true), 1, 6)), Some(REVERTS));
    }

    #[test]
    fn a_cluster_without_authentication_cannot_be_weakened() {
        assert_eq!(compare(&access(Some(false), 1, 5), &access(Some(false), 1, 1)), None);
    }
}
