//! Describes what a restore does to the keys of API v2, and refuses to lose them unasked.

use backup::V2Facts;
use base::versions::{Capability, Release};
use spec::ClusterSpec;
use tonic::transport::Channel;
use wire::agentpb::agent_client::AgentClient;

use super::{Job, source::RestoreSource};
use crate::{
    connect,
    consent::Consent,
    outcome::{Failure, REFUSED, USAGE},
    session::Session,
};

/// The line for the announcement, if the source has v2 content.
pub(super) fn announcement(source: &RestoreSource<'_>, discards: bool) -> Option<String> {
    let content = source.v2()?;
    if discards {
        return Some(format!("warning: {content} will NOT be restored (--discard-v2-keys)."));
    }
    let age = match source {
        RestoreSource::Backup(point) => format!(
            ", as of the full backup at {}: deltas do not record API v2",
            humantime::format_rfc3339_seconds(point.manifest.id.taken())
        ),
        RestoreSource::File { .. } | RestoreSource::Dir { .. } => String::new(),
    };
    Some(format!(
        "Also restored: {content}{age}. etcd 3.3 serves them; 3.4, 3.5 and `etcd-node` as 3.5 do so with `enable-v2`."
    ))
}

/// Requires `--v2-only` for a source without v3 data, and refuses it for any other.
pub(super) fn check_v2_only(source: &RestoreSource<'_>, is_accepted: bool) -> Result<(), Failure> {
    let is_v2_only = matches!(source, RestoreSource::Dir { saved, .. } if saved.is_v2_only);
    let cause = match (is_v2_only, is_accepted) {
        (true, _) if source.v2().is_none() => {
            "it has no v2 keys, and `etcdctl backup` includes the v3 keys only with --with-v3. Use another backup"
        }
        (true, false) => {
            "it contains only v2 keys, because `etcdctl backup` includes the v3 keys only with --with-v3. To restore a cluster with no v3 keys from it, pass --v2-only"
        }
        (false, true) => "it has v3 data, which is always restored. Leave out --v2-only",
        (true, true) | (false, false) => return Ok(()),
    };
    Err(Failure::new(USAGE, format!("{}: {cause}", source.name())))
}

/// Refuses a spec whose `etcd-version` cannot hold the content. The agents check stock binaries.
pub(crate) fn check_version(content: Option<V2Facts>, spec: &ClusterSpec) -> Result<(), Failure> {
    let version = spec.etcd_version.filter(|it| !it.release().can(Capability::V2Keys));
    let Some((content, version)) = content.zip(version) else { return Ok(()) };
    let text = format!(
        "nothing was changed: the data has {content}, which etcd {version} does not support. Use a cluster with `etcd-version = \"3.5\"`, and run `etcd-manager migrate-v2` there before you upgrade. To keep only the v3 data, pass --discard-v2-keys"
    );
    Err(Failure::new(REFUSED, text))
}

impl Job<'_> {
    /// Requires consent if the cluster has v2 keys, or may have, and the source has none.
    pub(super) async fn confirm_v2_removal(
        self,
        source: &RestoreSource<'_>,
        agent: &mut AgentClient<Channel>,
        serves: bool,
        session: &mut Session,
    ) -> Result<(), Failure> {
        let Self { arguments, spec, backups, .. } = self;
        let is_accepted = arguments.discard_v2_keys || arguments.selector.accepts_loss;
        if is_accepted || source.v2().is_some() || !serves_v2(agent, spec).await {
            return Ok(());
        }
        let present = if serves {
            agent::read_v2_keys(agent).await.ok().map(|keys| V2Facts::of(&keys))
        } else {
            let manifests = backups.catalog.listed_backups().flat_map(|it| &it.manifest);
            let own = manifests.filter(|it| it.cluster == spec.name);
            own.max_by_key(|it| it.id).map(|latest| latest.facts.v2)
        };
        let present = match present {
            Some(None) => return Ok(()),
            Some(Some(content)) => format!("the cluster has {content}"),
            None => "the cluster may have keys of API v2".to_owned(),
        };
        let danger = format!("{present}. This restore removes them, because its source has none");
        Consent { danger: &danger, options: &["--discard-v2-keys"] }
            .require(arguments.dry_run, session)
    }
}

async fn serves_v2(agent: &mut AgentClient<Channel>, spec: &ClusterSpec) -> bool {
    if agent::v2_warning(spec, None).is_some() {
        return true;
    }
    if spec.nodes.iter().all(|node| node.flags.contains_key("enable-v2")) {
        return false;
    }
    let Ok(status) = connect::status(agent).await else { return false };
    let mut releases = status.members.iter().filter_map(|it| Release::parse(it.version.as_ref()?));
    releases.any(|release| release.can(Capability::ApiV2ByDefault))
}
