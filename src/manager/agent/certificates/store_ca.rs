//! The `StoreCa` call, which commits the workstation's encrypted CA for the rebuild kit, or returns it.

use std::sync::Arc;

use base::certificates::EncryptedCa;
use control::{Entry, TrustEntry};
use tonic::{Request, Status};
use wire::agentpb::{StoreCaRequest, StoreCaResponse};

use crate::{
    backups::kit::host_keys,
    certificate_dirs,
    cluster::AgentContext,
    group_membership::{authorize::Caller, catch_up::catch_up},
    progress::precondition,
    requests::requester,
};

const AGE_HEADER: &[u8] = b"age-encryption.org/v1\n";
const DIGEST_BYTES_MAX: usize = 128;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Refusal {
    #[error(
        "the applied spec does not set `include-ca` under [backup]; set it, then run `etcd-manager apply`"
    )]
    NotEnabled,
    #[error("the request does not contain an age file and its digest")]
    Malformed,
    #[error("the encrypted CA has {0} bytes, but the limit is {limit}", limit = EncryptedCa::BYTES_MAX)]
    TooLarge(usize),
    #[error(
        "`recipients` under [backup] differs from the applied spec; run `etcd-manager apply` first"
    )]
    OtherRecipients,
    #[error(
        "the hosts' key file has the private key of recipient {0}, so the hosts could read the CA's key. Replace that recipient with an offline key from `etcd-manager backup keygen`"
    )]
    ReadableByHosts(String),
    #[error("the cluster does not trust the CA {0}; pass --offline-key to use the current one")]
    Untrusted(String),
    #[error("another workstation has just stored the CA")]
    Overtaken,
}

pub(crate) async fn answer(
    cluster: &Arc<AgentContext>,
    request: Request<StoreCaRequest>,
) -> Result<StoreCaResponse, Status> {
    if Caller::of_request(&request).is_some_and(|caller| caller.host().is_ok()) {
        return Err(Status::permission_denied(
            "storing the CA requires an operator's certificate, not an agent's",
        ));
    }
    if request.get_ref().wants_stored {
        return read(cluster).await;
    }
    let requester = requester::of(cluster, &request);
    if catch_up(cluster).await.is_err() {
        return Err(precondition("the agent is not in contact with a quorum of agents"));
    }
    let spec = cluster.spec().map_err(precondition)?;
    let spec = spec.ok_or_else(|| precondition("the agent has no cluster yet"))?;
    let desired = spec.backup.as_ref().filter(|it| it.include_ca);
    let desired = desired.ok_or_else(|| precondition(Refusal::NotEnabled))?;
    let own = host_keys(cluster, desired).await.map_err(precondition)?;
    // A read is refused too, so that the caller learns of this before it sends anything.
    check_offline(&desired.recipients, &own).map_err(precondition)?;
    let StoreCaRequest { fingerprint, recipients, digest, data: file, replaces, .. } =
        request.into_inner();
    let ca = EncryptedCa { fingerprint, recipients, digest, data: file.to_vec() };
    let mut state = cluster.control.state();
    let is_same = |it: &EncryptedCa| it.digest == ca.digest && it.is_encrypted_to(&ca.recipients);
    let changed = !ca.data.is_empty() && !state.trust.ca.as_ref().is_some_and(is_same);
    if changed {
        let stored = state.trust.ca.as_ref().map_or("", |it| &it.digest);
        if replaces.is_some_and(|it| it != stored) {
            return Err(precondition(Refusal::Overtaken));
        }
        let trusted = tls::authority::fingerprints(&certificate_dirs::bundle(cluster, &spec));
        check(&ca, &desired.recipients, &trusted).map_err(precondition)?;
        let entry = Entry::Trust(TrustEntry::CaStored { ca });
        state = cluster.control.commit_for(&requester, None, entry).await.map_err(precondition)?;
    }
    let stored = state.trust.ca.as_ref().map(|it| (it.digest.clone(), it.recipients.clone()));
    let (digest, recipients) = stored.unwrap_or_default();
    Ok(StoreCaResponse { changed, digest, recipients, ..StoreCaResponse::default() })
}

async fn read(cluster: &AgentContext) -> Result<StoreCaResponse, Status> {
    // A repair may need the CA while the agents have no quorum.
    drop(catch_up(cluster).await);
    let spec = cluster.spec().map_err(precondition)?;
    let spec = spec.ok_or_else(|| precondition("the agent has no cluster yet"))?;
    let answer = StoreCaResponse {
        bundle: certificate_dirs::bundle(cluster, &spec),
        ..StoreCaResponse::default()
    };
    let Some(stored) = cluster.control.state().trust.ca.clone() else { return Ok(answer) };
    let EncryptedCa { fingerprint, recipients, digest, data: file } = stored;
    Ok(StoreCaResponse { fingerprint, recipients, digest, data: file.into(), ..answer })
}

fn check_offline(recipients: &[String], host_keys: &[String]) -> Result<(), Refusal> {
    let shared = recipients.iter().find(|key| host_keys.contains(key));
    shared.map_or(Ok(()), |key| Err(Refusal::ReadableByHosts(key.clone())))
}

fn check(ca: &EncryptedCa, recipients: &[String], trusted: &[String]) -> Result<(), Refusal> {
    if !ca.data.starts_with(AGE_HEADER) || !(1..=DIGEST_BYTES_MAX).contains(&ca.digest.len()) {
        Err(Refusal::Malformed)
    } else if ca.data.len() > EncryptedCa::BYTES_MAX {
        Err(Refusal::TooLarge(ca.data.len()))
    } else if !ca.is_encrypted_to(recipients) {
        Err(Refusal::OtherRecipients)
    } else if trusted.contains(&ca.fingerprint) {
        Ok(())
    } else {
        Err(Refusal::Untrusted(ca.fingerprint.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_trusted_ca_that_is_encrypted_to_the_offline_keys_is_stored() {
        let (offline, trusted) = (["age1a".to_owned()], ["f1".to_owned()]);
        let ca = |file: Vec<u8>| EncryptedCa {
            fingerprint: "f1".to_owned(),
            recipients: offline.to_vec(),
            digest: "d".to_owned(),
            data: file,
        };
        let good = ca(AGE_HEADER.to_vec());
        assert_eq!(check(&good, &offline, &trusted), Ok(()));
        assert_eq!(check(&good, &[], &trusted), Err(Refusal::OtherRecipients));
        assert_eq!(check(&good, &offline, &[]), Err(Refusal::Untrusted("f1".to_owned())));
        assert_eq!(check(&ca(b"plain".to_vec()), &offline, &trusted), Err(Refusal::Malformed));
        let large = ca(AGE_HEADER.repeat(200_000));
        assert!(matches!(check(&large, &offline, &trusted), Err(Refusal::TooLarge(_))));
        assert_eq!(check_offline(&offline, &["age1b".to_owned()]), Ok(()));
        assert!(matches!(check_offline(&offline, &offline), Err(Refusal::ReadableByHosts(_))));
    }
}
