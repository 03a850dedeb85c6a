//! Requires consent before a restore or a migration weakens access control.

use backup::{Catalog, Manifest, SnapshotFacts};
use spec::{ClusterSpec, Lineage};
use tonic::transport::Channel;
use wire::agentpb::{EvidenceResponse, SpecResponse, agent_client::AgentClient};

use super::{RestoreRequest, source::RestoreSource};
use crate::{
    consent::Consent,
    outcome::{Failure, REFUSED},
    session::Session,
};

/// How the restored state may grant more access.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Weakening {
    Disables,
    MayDisable,
    Reverts,
    /// The present access control is unknown.
    Unreported,
    /// A new cluster would not have the authentication of its spec.
    LacksAuthOfSpec,
}

impl Weakening {
    /// For a cluster that has yet to be formed.
    pub(crate) fn of_new(spec: &ClusterSpec, is_enabled: Option<bool>) -> Option<Self> {
        (spec.accounts.enabled == Some(true) && is_enabled != Some(true))
            .then_some(Self::LacksAuthOfSpec)
    }

    /// The spec enables again what the restore disables.
    pub(super) fn under(self, spec: &ClusterSpec) -> Self {
        let lacks = Self::of_new(spec, None).filter(|_| self == Self::Disables);
        lacks.unwrap_or(self)
    }

    /// `--allow-weaker-auth` replaces the question.
    pub(crate) fn consent(self) -> Consent<'static> {
        let danger = match self {
            Self::Disables => {
                "this restore DISABLES AUTHENTICATION, so every client can read and write all keys until it is enabled again"
            }
            Self::MayDisable => {
                "this restore may disable authentication or bring back other users, roles and passwords, because it is not known in advance whether its source has authentication enabled"
            }
            Self::Reverts => {
                "this restore replaces users, roles and passwords with those of the restored state, so deleted users, revoked permissions and old passwords may become valid again, and later ones are lost. Only the users and roles that the spec declares, or has removed, are corrected"
            }
            Self::Unreported => {
                "this restore may disable authentication or bring back other users, roles and passwords, because the agent cannot read the current ones"
            }
            Self::LacksAuthOfSpec => {
                "the spec enables authentication, but the data is not known to have it enabled, so the spec's users are added to those of the data, and authentication is then enabled. Until then, any client that reaches a member, normally only on loopback, can read and write all keys"
            }
        };
        Consent { danger, options: &["--allow-weaker-auth"] }
    }

    /// With `--allow-weaker-auth`, only states the effect.
    pub(super) fn confirm(
        self,
        arguments: &RestoreRequest,
        session: &mut Session,
    ) -> Result<(), Failure> {
        if !arguments.allow_weaker_auth {
            return self.consent().require(arguments.dry_run, session);
        }
        session.warning(self.consent().danger);
        Ok(())
    }
}

/// The access control of a cluster or a snapshot. `None` means unknown.
#[derive(Debug, Clone, Default)]
struct Access {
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

    fn of_latest(catalog: &Catalog) -> Option<Self> {
        let manifests = catalog.listed_backups().filter_map(|backup| backup.manifest.as_ref().ok());
        manifests.max_by_key(|it| it.id).map(Self::of_backup)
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

/// For a cluster that has yet to be formed. The latest backup stands for the one that it replaces.
pub(super) fn of_new_cluster(
    source: &RestoreSource<'_>,
    spec: &ClusterSpec,
    catalog: &Catalog,
) -> Option<Weakening> {
    Weakening::of_new(spec, Access::of_source(source).enabled)
        .or_else(|| compare(&Access::of_latest(catalog)?, &Access::of_source(source)))
}

/// For an existing cluster. While that serves, its latest backup may be out of date.
pub(super) fn of_existing_cluster(
    source: &RestoreSource<'_>,
    found: &EvidenceResponse,
    lineage: Option<&Lineage>,
    catalog: &Catalog,
) -> Result<Option<Weakening>, Failure> {
    let current = Access::of_cluster(found, lineage, catalog);
    let current = current.or_else(|| Access::of_latest(catalog));
    let weakening = current.and_then(|it| compare(&it, &Access::of_source(source)));
    let is_unreported = found.serves && found.auth_enabled.is_none();
    let weakening = weakening.or_else(|| is_unreported.then_some(Weakening::Unreported));
    if weakening.is_some() && !found.users_obstacle.is_empty() {
        let text = format!(
            "nothing was changed: the spec's users could not be applied to the restored data: {}. Put the same file on every host, and run this command again",
            found.users_obstacle
        );
        return Err(Failure::new(REFUSED, text));
    }
    Ok(weakening)
}

fn compare(current: &Access, restored: &Access) -> Option<Weakening> {
    if current.enabled != Some(true) {
        return None;
    }
    match restored.enabled {
        Some(false) => Some(Weakening::Disables),
        None => Some(Weakening::MayDisable),
        Some(true) if restored.version.as_ref().is_some_and(|it| current.has(it)) => None,
        Some(true) => Some(Weakening::Reverts),
    }
}

/// The applied spec, if it declares users, roles or whether authentication is enabled.
pub(super) async fn spec_with_accounts(agent: &mut AgentClient<Channel>) -> Option<SpecResponse> {
    let applied = crate::connect::applied_spec(agent, "").await.ok()??;
    let spec = spec::parse(applied.source.as_ref(), &applied.text).ok()?.spec;
    (!spec.accounts.is_empty()).then_some(applied)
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
    fn only_identical_access_control_is_restored_without_consent() {
        let current = access(Some(true), 2, 5);
        let weakening = |restored| compare(&current, &restored);
        assert_eq!(weakening(access(Some(true), 2, 5)), None);
        assert_eq!(weakening(access(Some(false), 2, 5)), Some(Weakening::Disables));
        assert_eq!(weakening(access(None, 2, 5)), Some(Weakening::MayDisable));
        assert_eq!(weakening(access(Some(true), 2, 4)), Some(Weakening::Reverts));
        assert_eq!(weakening(access(Some(true), 1, 5)), Some(Weakening::Reverts));
        let unknown = Access { enabled: Some(true), ..Access::default() };
        assert_eq!(compare(&unknown, &unknown), Some(Weakening::Reverts));
    }

    #[test]
    fn accounts_that_have_not_changed_since_a_restore_are_those_of_its_source() {
        let source = access(Some(true), 1, 5);
        let at = |revision| Access {
            restored: source.version.clone(),
            ..access(Some(true), 2, revision)
        };
        assert_eq!(compare(&at(5), &source), None);
        assert_eq!(compare(&at(6), &source), Some(Weakening::Reverts));
        assert_eq!(compare(&at(6), &access(Some(true), 1, 6)), Some(Weakening::Reverts));
    }

    #[test]
    fn a_new_cluster_needs_the_authentication_of_its_spec() {
        let mut spec = plan::fixture::spec(1, "");
        assert_eq!(Weakening::of_new(&spec, Some(false)), None);
        spec.accounts.enabled = Some(true);
        let lacks = Some(Weakening::LacksAuthOfSpec);
        let found = [Some(true), Some(false), None].map(|it| Weakening::of_new(&spec, it));
        assert_eq!(found, [None, lacks, lacks]);
    }

    #[test]
    fn a_cluster_without_authentication_cannot_be_weakened() {
        assert_eq!(compare(&access(Some(false), 1, 5), &access(Some(false), 1, 1)), None);
    }
}
