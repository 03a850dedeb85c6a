//! Registers the certificates of users and applications in the control log.

use base::certificates::IssuedCertificate;
use control::{Entry, ISSUED_MAX, Offboarding, TrustEntry};
use spec::accounts::is_holder_name;
use tls::issuer;
use tonic::Status;
use wire::agentpb::{CertificatesRequest, CertificatesResponse, OffboardingNotice};

use crate::{
    certificate_dirs, cluster::AgentContext, group_membership::catch_up::catch_up,
    progress::precondition,
};

/// Records the certificates of the request, and returns all recorded ones.
pub(super) async fn exchange(
    cluster: &AgentContext,
    requester: &str,
    request: &CertificatesRequest,
) -> Result<CertificatesResponse, Status> {
    let mut certificates: Vec<IssuedCertificate> = serde_json::from_str(&request.issued)
        .map_err(|error| Status::invalid_argument(format!("invalid certificate list: {error}")))?;
    for certificate in &certificates {
        check_serial(&certificate.serial)?;
        check_holder(&certificate.holder)?;
    }
    if catch_up(cluster).await.is_err() {
        return Err(precondition("the agent is not in contact with a quorum of agents"));
    }
    let Some(spec) = cluster.spec().map_err(precondition)? else {
        return Err(precondition("the agent has no cluster yet"));
    };
    if let Some(notice) = &request.offboarding {
        record_offboarding(cluster, requester, notice).await?;
    }
    let mut state = cluster.control.state();
    let now_ms = cluster.now_ms();
    let bundle = certificate_dirs::bundle(cluster, &spec);
    let authorities = tls::authority::parse_all(&bundle);
    let known = state.trust.issued.values().chain(&certificates);
    let usable = known.filter(|it| {
        !state.trust.revoked.contains(&it.serial)
            && authorities.iter().any(|ca| ca.subject == it.authority)
    });
    let lapsed = Vec::from_iter(super::lapsed::lapsed(usable, &spec, now_ms).into_iter().cloned());
    certificates.retain(|it| {
        (it.is_tracked(now_ms) || lapsed.contains(it))
            && !state.trust.issued.contains_key(&it.serial)
            && authorities.iter().any(|ca| ca.subject == it.authority)
    });
    if !certificates.is_empty() {
        let kept = state.trust.issued.values().filter(|it| it.is_tracked(now_ms)).count();
        if kept + certificates.len() > ISSUED_MAX {
            return Err(precondition(format!(
                "a cluster records at most {ISSUED_MAX} certificates"
            )));
        }
        // The entry drops the records that are old at this time.
        let now_ms = lapsed.iter().map(|it| it.expires_ms).fold(now_ms, u64::min);
        let entry = Entry::Trust(TrustEntry::Registered { certificates, now_ms });
        state = cluster.control.commit_for(requester, None, entry).await.map_err(precondition)?;
    }
    let mut revoked = state.trust.revoked.clone();
    for dir in certificate_dirs::all(cluster, Some(&spec)) {
        revoked.extend(issuer::revoked_serials(&dir));
    }
    let issued: Vec<_> = state.trust.issued.values().collect();
    Ok(CertificatesResponse {
        bundle,
        issued: serde_json::to_string(&issued).map_err(precondition)?,
        revoked: revoked.into_iter().collect(),
        ..CertificatesResponse::default()
    })
}

async fn record_offboarding(
    cluster: &AgentContext,
    requester: &str,
    notice: &OffboardingNotice,
) -> Result<(), Status> {
    let name = Some(notice.name.clone()).filter(|it| !it.is_empty());
    name.as_deref().map_or(Ok(()), check_holder)?;
    let run = (!notice.is_finished).then(|| Offboarding { name, by: requester.to_owned() });
    let recorded = cluster.control.state().trust.offboarding.clone();
    if recorded.as_ref().map(|it| &it.name) != run.as_ref().map(|it| &it.name) {
        let entry = Entry::Trust(TrustEntry::Offboarding { run });
        cluster.control.commit_for(requester, None, entry).await.map_err(precondition)?;
    }
    Ok(())
}

pub(super) fn check_serial(serial: &str) -> Result<(), Status> {
    if (1..=64).contains(&serial.len()) && serial.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return Ok(());
    }
    Err(Status::invalid_argument(format!("invalid serial number {serial:?}")))
}

pub(super) fn check_holder(holder: &str) -> Result<(), Status> {
    if is_holder_name(holder) {
        return Ok(());
    }
    Err(Status::invalid_argument(format!("invalid holder name {holder:?}")))
}
