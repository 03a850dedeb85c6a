//! Describes the source, and checks that the new cluster's spec can hold it.

use backup::V2Facts;
use base::{ClusterId, limits::QUOTA_BACKEND_BYTES_DEFAULT, shown_bytes, versions::Release};
use client::AlarmKind;
use serde::Serialize;
use spec::ClusterSpec;

use super::{
    MigrateRequest,
    error::MigrateError,
    manager_user,
    source::SourceCluster,
    v2_keys::{Omission, V2Options},
};
use crate::{
    environment::Environment,
    outcome::{Failure, REFUSED},
    restore::access::Weakening,
    session::Session,
};

/// The `source` line of `--output json`.
#[derive(Debug, Serialize)]
pub(super) struct Survey {
    cluster_id: ClusterId,
    pub(super) version: String,
    revision: i64,
    members: usize,
    /// The size of a snapshot.
    pub(super) db_bytes: u64,
    /// The same without free pages.
    pub(super) data_bytes: u64,
    auth_enabled: bool,
    v2_keys: V2Keys,
    #[serde(skip)]
    pub(super) v2_content: Option<V2Facts>,
    #[serde(skip)]
    v2_omission: Option<Omission>,
    #[serde(skip)]
    hides_passwords: bool,
    /// Empty unless authentication is enabled.
    #[serde(skip)]
    users: Vec<String>,
    #[serde(skip)]
    alarms: Vec<AlarmKind>,
    #[serde(skip)]
    url_count: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
enum V2Keys {
    Present,
    Absent,
    /// API v2 is off or needs a login, or the keys are discarded.
    Unknown,
}

impl Survey {
    pub(super) async fn of(
        source: &mut SourceCluster,
        options: &V2Options,
        environment: &Environment,
    ) -> Result<Self, MigrateError> {
        let status = source.members.read(async |member| Ok(member.status().await?)).await?;
        let members =
            source.members.read(async |member| Ok(member.member_list(false).await?)).await?;
        let alarms = source.members.read(async |member| Ok(member.alarms().await?)).await?;
        let access = source.access().await?;
        // Like a snapshot, this call needs the role `root`.
        let users = source.members.read(async |member| Ok(member.user_names().await?)).await?;
        let v2 = Box::pin(options.read(source, environment)).await?;
        let v2_omission = Box::pin(options.omission(v2.as_ref(), &status.version, source)).await;
        let v2_content = v2.as_ref().and_then(V2Facts::of);
        let v2_keys = match (&v2, v2_content) {
            (_, Some(_)) => V2Keys::Present,
            (Some(_), None) if !options.discard_v2_keys => V2Keys::Absent,
            _ => V2Keys::Unknown,
        };
        let in_use = Some(status.db_in_use_bytes).filter(|bytes| *bytes > 0);
        Ok(Self {
            cluster_id: source.cluster(),
            version: status.version,
            revision: status.revision.get(),
            members: members.len(),
            db_bytes: status.db_bytes,
            data_bytes: in_use.unwrap_or(status.db_bytes),
            auth_enabled: access.is_enabled,
            v2_keys,
            v2_content,
            v2_omission,
            hides_passwords: access.hides_passwords(),
            users: if access.is_enabled { users } else { Vec::new() },
            alarms: alarms.into_iter().map(|alarm| alarm.kind).collect(),
            url_count: source.members.all().len(),
        })
    }

    pub(super) fn report(&self, spec: &ClusterSpec, session: &mut Session) {
        if session.is_json() {
            session.json_line("source", self);
        } else {
            let Self { cluster_id, version, revision, members, .. } = self;
            let (size, auth) =
                (shown_bytes(self.db_bytes), if self.auth_enabled { "on" } else { "off" });
            session.aside(&format!(
                "source: cluster {cluster_id}, etcd {version}, {members} members, revision {revision}, {size}, authentication {auth}"
            ));
        }
        let has_user = spec.auth.is_some() || spec.has_certificate_users();
        let mut ours = spec.nodes.iter().filter(|node| node.binary == spec::Binary::InTree);
        let notes = [
            (
                ours.any(|node| quota_bytes(node) / 2 < self.data_bytes),
                "warning: the data fills more than half of the new cluster's quota, and large values can take twice as much space in etcd-node. Raise `quota-backend-bytes` in the spec, or the new cluster may reject writes",
            ),
            (
                self.alarms.contains(&AlarmKind::Nospace),
                "warning: the source has a NOSPACE alarm, so it rejects writes. The alarm is not carried over. Check that `quota-backend-bytes` in the spec leaves space to grow",
            ),
            (
                self.auth_enabled && !has_user,
                "warning: the new cluster will have authentication enabled, but the spec gives the manager no user. Add `[auth]` to it (docs/access/authentication.md)",
            ),
            (
                self.hides_passwords,
                "note: the source does not report password changes, so the cut-over copies the snapshot again. That lengthens the downtime",
            ),
            (
                self.v2_omission == Some(Omission::NotServed),
                "note: the source does not serve API v2. If it has v2 keys from an earlier time, only --from-data-dir migrates them",
            ),
            (
                self.members > 1 && self.url_count == 1,
                "note: --from names one URL. With several, the migration continues if that member fails",
            ),
        ];
        notes.iter().filter(|(applies, _)| *applies).for_each(|(_, text)| session.aside(text));
        if let Some(content) = self.v2_content {
            session.aside(&format!("the source also has {content}. The new cluster serves them only with `enable-v2`, or as etcd 3.3"));
        }
    }

    pub(super) fn weakening(&self, spec: &ClusterSpec) -> Option<Weakening> {
        Weakening::of_new(spec, Some(self.auth_enabled))
    }

    /// Requires consent for omitted v2 keys, and for a new cluster without the spec's authentication.
    pub(super) fn confirm(
        &self,
        spec: &ClusterSpec,
        arguments: &MigrateRequest,
        session: &mut Session,
    ) -> Result<(), Failure> {
        let access =
            self.weakening(spec).filter(|_| !arguments.allow_weaker_auth).map(Weakening::consent);
        let mut all = self.v2_omission.and_then(Omission::consent).into_iter().chain(access);
        all.try_for_each(|it| it.require(arguments.dry_run, session))
    }

    /// Refuses a source whose users would lock the manager out of the new cluster.
    pub(super) async fn check_user(
        &self,
        spec: &ClusterSpec,
        source: &mut SourceCluster,
        session: &mut Session,
    ) -> Result<(), MigrateError> {
        if !self.auth_enabled {
            return Ok(());
        }
        manager_user::check(spec, &self.users, source, session).await
    }

    /// Refuses a source whose data would not work in the new cluster.
    pub(super) fn check(&self, spec: &ClusterSpec) -> Result<(), Failure> {
        let quotas = spec.nodes.iter().map(quota_bytes);
        let [oldest, .., newest] = Release::KNOWN;
        let text = if !Release::parse(&self.version).is_some_and(|it| Release::KNOWN.contains(&it))
        {
            format!("it runs etcd {}, and only {oldest} to {newest} are supported", self.version)
        } else if self.alarms.contains(&AlarmKind::Corrupt) {
            "it has a CORRUPT alarm. Remove the damaged member and run `etcdctl alarm disarm` first"
                .to_owned()
        } else if let Some(quota) = quotas.min().filter(|quota| *quota < self.data_bytes) {
            format!(
                "it holds {}, but the new cluster's quota is {}. Raise `quota-backend-bytes` in the spec",
                shown_bytes(self.data_bytes),
                shown_bytes(quota)
            )
        } else {
            return Ok(());
        };
        Err(Failure::new(REFUSED, format!("cannot migrate the source: {text}")))
    }
}

fn quota_bytes(node: &spec::NodeSpec) -> u64 {
    match node.flags.get("quota-backend-bytes").and_then(|it| it.parse::<i64>().ok()) {
        None | Some(0) => QUOTA_BACKEND_BYTES_DEFAULT.unsigned_abs(),
        Some(quota) => u64::try_from(quota).unwrap_or(u64::MAX),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn survey() -> Survey {
        Survey {
            cluster_id: ClusterId::new(1),
            version: "3.5.1".to_owned(),
            revision: 1,
            members: 1,
            db_bytes: 4096,
            data_bytes: 4096,
            auth_enabled: true,
            v2_keys: V2Keys::Absent,
            v2_content: None,
            v2_omission: None,
            hides_passwords: false,
            users: vec!["root".to_owned()],
            alarms: vec![AlarmKind::Nospace],
            url_count: 1,
        }
    }

    #[test]
    fn a_source_that_would_not_work_in_the_new_cluster_is_refused() {
        let spec = plan::fixture::spec(3, "");
        assert_eq!(survey().check(&spec), Ok(()));
        for unfit in [
            Survey { version: "3.2.26".to_owned(), ..survey() },
            Survey { version: "3.8.0".to_owned(), ..survey() },
            Survey { alarms: vec![AlarmKind::Corrupt], ..survey() },
            Survey { data_bytes: 9 << 30, ..survey() },
        ] {
            assert_eq!(unfit.check(&spec).map_err(|it| it.code), Err(REFUSED), "{unfit:?}");
        }
    }
}
