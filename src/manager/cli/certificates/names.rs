//! Brings the hosts' certificates in line with `extra-names` after an apply.

use std::collections::BTreeSet;

use ops::{outcome::Failure, reporter::Reporter};
use spec::{
    ClusterSpec,
    tls::{missing_names, names_of_host},
};
use wire::agentpb::SpecResponse;

use super::{agents::Agents, locate::PkiDirArgs};
use crate::ui::{Session, Ui};

/// Replaces the issuers that lack a name, or have one that `before` had and `spec` has not. Without the
/// CA it only warns, and the agents keep warning about missing names.
pub(crate) async fn update(
    before: &SpecResponse,
    spec: &ClusterSpec,
    session: &mut Session,
) -> Result<(), Failure> {
    let environment = &*session.environment();
    let Ok(before) = spec::parse(before.source.as_ref(), &before.text).map(|it| it.spec) else {
        return Ok(());
    };
    if before.nodes.iter().chain(&spec.nodes).all(|node| node.extra_names.is_empty()) {
        return Ok(());
    }
    let file = Some(spec.source.clone()).filter(|it| it.is_file());
    let found = PkiDirArgs { dir: None, spec: file, context: None }.find().ok();
    let found = found.filter(|it| it.renews() && it.spec.iter().any(|it| it.name == spec.name));
    let store = found.as_ref().and_then(|it| it.open(environment).ok());
    let has_ca = store.as_ref().is_some_and(|it| it.authority().is_ok());
    let store = store.filter(|it| has_ca && it.any_enrolled().is_ok_and(|it| it.is_some()));
    let Some((found, store)) = found.zip(store) else {
        warn_of_unchanged(&before, spec, has_ca, session);
        return Ok(());
    };
    let agents = Agents::find(&found, &store, None).await?;
    for host in &agents.hosts {
        let issuer = tls::authority::parse_all(&agents.ask(host).await?.issuer).pop();
        let names = issuer.map_or_default(|it| it.names());
        let removed = only_in(&before, spec, host);
        if !missing_names(spec, host, &names).is_empty()
            || names.iter().any(|it| removed.contains(it))
        {
            agents.rename_issuer(&store, host, &[], &removed).await?;
            agents.await_issuer(host).await?;
            session.error(&format!("{host}: updated the names in its certificates"));
        }
    }
    Ok(())
}

/// The `extra-names` that a host of both specs has in the first, and does not need in the second.
fn only_in(first: &ClusterSpec, second: &ClusterSpec, host: &str) -> Vec<String> {
    let names = names_of_host(second, host).map(|kept| missing_names(first, host, &kept));
    names.into_iter().flatten().map(str::to_owned).collect()
}

fn warn_of_unchanged(before: &ClusterSpec, spec: &ClusterSpec, has_ca: bool, ui: &mut Ui) {
    let list = |first, second| {
        let names = spec.nodes.iter().flat_map(|node| only_in(first, second, &node.host));
        Some(Vec::from_iter(BTreeSet::from_iter(names)).join(", ")).filter(|it| !it.is_empty())
    };
    if let Some(names) = list(spec, before) {
        let cause = if has_ca || spec.renewal.is_none() {
            "only enrolled hosts with `renew = true` get new names from `apply`\nRun `etcd-manager pki issue HOST --renew --file SPEC` for each host, and copy its directory"
        } else {
            "this machine lacks the CA\nRun `etcd-manager apply --offline-key FILE`"
        };
        ui.warning(&format!("cannot add {names} to the hosts' certificates: {cause}"));
    }
    if let Some(names) = list(before, spec) {
        ui.note(&format!("this command cannot remove {names} from the hosts' certificates (docs/access/certificates.md#add-a-name)"));
    }
}
