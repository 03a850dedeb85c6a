//! Reaches the agents for the `pki` commands that work through them, with the context's certificate or
//! else as an operator in the PKI directory. A rotation updates either, so it cannot lock itself out.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use agent::connection::{self, Target};
use ops::{
    connect::{self, options::TlsOptions},
    outcome::{Failure, NO_AGENT, REFUSED, USAGE},
    reporter::Reporter,
};
use pki::{
    issue::pair,
    store::{Store, expired_ca, leaf},
};
use spec::{
    ClusterSpec,
    tls::{BUNDLE_FILE, names_of_host},
};
use tls::{CertificateFiles, Role};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, transport::Channel};
use wire::agentpb::{
    CertificatesRequest, CertificatesResponse, SpecResponse, agent_client::AgentClient,
};

use super::locate::{PkiLocation, is_same};
use crate::ui::Ui;

const UNMANAGED: &str = "the agents do not manage this cluster's certificates. Apply a spec with \
    `renew = true` under [tls], or follow the offline procedure in docs/access/certificates.md";
const ANSWER_MAX: Duration = Duration::from_secs(20);
/// How long a failed call is repeated. Agents reconnect after a change of certificates.
const RETRY_MAX: Duration = Duration::from_secs(10);
/// How long a host may take to record its new issuer.
const RECORDED_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The agents of a cluster whose certificates renew automatically.
#[derive(Debug)]
pub(crate) struct Agents {
    /// The directory of the operator's credentials.
    pub(crate) operator: PathBuf,
    pub(crate) credentials: TlsOptions,
    /// The spec that the agents hold.
    pub(crate) spec: ClusterSpec,
    /// The text and revision of that spec.
    pub(crate) applied: SpecResponse,
    /// Its hosts, without duplicates.
    pub(crate) hosts: Vec<String>,
}

impl Agents {
    /// Asks any agent for the applied spec. `except` is a directory whose credentials must not be
    /// used.
    pub(crate) async fn find(
        found: &PkiLocation,
        store: &Store,
        except: Option<&Path>,
    ) -> Result<Self, Failure> {
        let of_spec = found.spec.iter().flat_map(|spec| {
            spec.nodes.iter().map(|node| format!("{}:{}", node.host, spec.agent.port))
        });
        let saved = found.context.iter().flat_map(|context| context.agents.clone());
        let addresses: Vec<String> = saved.chain(of_spec).collect();
        if addresses.is_empty() {
            let text = "cannot find the cluster's agents; pass the spec with --file. For a CA \
                        rotation without agents, name a phase: trust, reissue or drop";
            return Err(Failure::new(USAGE, text));
        }
        if let Some(text) = expired_ca(&store.authority_file(), store.now) {
            return Err(Failure::new(NO_AGENT, text));
        }
        let credentials = match found.own_credentials(store) {
            Some(own) => own,
            None => credentials_in(&operator(found, store, except)?),
        };
        let operator = credentials.cert.as_deref().and_then(Path::parent);
        let operator = operator.map_or_default(Path::to_owned);
        let mut reasons = Vec::new();
        for address in &addresses {
            let mut agent = client(&credentials, Target { host: "", address })?;
            match timeout(ANSWER_MAX, connect::applied_spec(&mut agent, "")).await {
                Ok(Ok(Some(applied))) => {
                    let spec = spec::parse(applied.source.as_ref(), &applied.text)?.spec;
                    let has_own_ca = spec.pki.is_none() && found.renews();
                    if spec.renewal.is_none() && !has_own_ca {
                        return Err(Failure::new(REFUSED, UNMANAGED));
                    }
                    return Ok(Self::of(operator, credentials, spec, applied));
                }
                Ok(Ok(None)) => reasons.push(format!("{address}: no spec is applied")),
                Ok(Err(failure)) if failure.text == agent::CERTIFICATE_REVOKED => {
                    let text = format!("{}: {}", operator.display(), failure.text);
                    return Err(Failure::new(NO_AGENT, text));
                }
                Ok(Err(failure)) => reasons.push(format!("{address}: {}", failure.text)),
                Err(_elapsed) => reasons.push(format!("{address}: no answer")),
            }
        }
        let text = format!("no agent reported the cluster's spec:\n  {}", reasons.join("\n  "));
        Err(Failure::new(NO_AGENT, text))
    }

    fn of(
        operator: PathBuf,
        credentials: TlsOptions,
        spec: ClusterSpec,
        applied: SpecResponse,
    ) -> Self {
        let mut hosts: Vec<String> = spec.nodes.iter().map(|node| node.host.clone()).collect();
        hosts.sort();
        hosts.dedup();
        Self { operator, credentials, spec, applied, hosts }
    }

    /// A new connection, which uses the operator's current files.
    pub(crate) fn client(&self, host: &str) -> Result<AgentClient<Channel>, Failure> {
        let address = format!("{host}:{}", self.spec.agent.port);
        client(&self.credentials, Target { host, address: &address })
    }

    /// A connection to an agent that answers, or else to the first one.
    pub(crate) async fn any_client(&self) -> Result<AgentClient<Channel>, Failure> {
        for host in &self.hosts {
            let mut agent = self.client(host)?;
            if let Ok(Ok(_)) = timeout(ANSWER_MAX, connect::status(&mut agent)).await {
                return Ok(agent);
            }
        }
        self.client(self.hosts.first().map_or_default(String::as_str))
    }

    /// Sends a request to a host's agent, and returns the state of its certificates.
    pub(crate) async fn call(
        &self,
        host: &str,
        request: CertificatesRequest,
    ) -> Result<CertificatesResponse, Failure> {
        let deadline = Instant::now() + RETRY_MAX;
        loop {
            let mut agent = self.client(host)?;
            let reason = match timeout(ANSWER_MAX, agent.certificates(request.clone())).await {
                Ok(Ok(answer)) => return Ok(answer.into_inner()),
                Ok(Err(status)) if status.code() == Code::FailedPrecondition => {
                    return Err(Failure::new(REFUSED, format!("{host}: {}", status.message())));
                }
                Ok(Err(status)) => connection::reason(&status),
                Err(_elapsed) => format!("no answer within {ANSWER_MAX:?}"),
            };
            if Instant::now() > deadline {
                let text = format!(
                    "the agent on {host} has not confirmed: {reason}. Start that agent, or remove \
                     the host from the cluster"
                );
                return Err(Failure::new(NO_AGENT, text));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// The state of a host's certificates.
    pub(crate) async fn ask(&self, host: &str) -> Result<CertificatesResponse, Failure> {
        self.call(host, CertificatesRequest::default()).await
    }

    /// Revokes a holder's certificates, and warns about each host that does not confirm that.
    pub(crate) async fn revoke(
        &self,
        holder: &str,
        serials: &[String],
        ui: &mut Ui,
    ) -> Result<(), Failure> {
        let request = CertificatesRequest {
            revoke: serials.to_vec(),
            holder: holder.to_owned(),
            ..CertificatesRequest::default()
        };
        let mut is_committed = false;
        for host in &self.hosts {
            match self.call(host, request.clone()).await {
                Ok(answer) if serials.iter().all(|it| answer.revoked.contains(it)) => {
                    is_committed = true;
                }
                Ok(_) => ui.warning(&format!(
                    "{host} has not updated its revocation list; see `etcd-manager status`"
                )),
                Err(failure) => ui.warning(&failure.text),
            }
        }
        if !is_committed {
            return Err(Failure::failed(
                "no agent confirmed the revocation; run this command again",
            ));
        }
        Ok(())
    }

    /// Has the host create a new issuer key, signs it for `names` and the host's names in the spec,
    /// and installs it.
    pub(crate) async fn replace_issuer(
        &self,
        store: &Store,
        host: &str,
        names: &[String],
    ) -> Result<(), Failure> {
        self.rename_issuer(store, host, names, &[]).await
    }

    /// Like [`Agents::replace_issuer`], without the `removed` names of the earlier issuer.
    pub(crate) async fn rename_issuer(
        &self,
        store: &Store,
        host: &str,
        names: &[String],
        removed: &[String],
    ) -> Result<(), Failure> {
        let desired = CertificatesRequest { wants_request: true, ..CertificatesRequest::default() };
        let request = self.call(host, desired).await?.request;
        let mut names = names.to_vec();
        names.extend(names_of_host(&self.spec, host).unwrap_or_default());
        // The earlier names come from this machine's records: a host must not choose its own.
        let earlier = store.dir.join(spec::tls::HOSTS_DIR).join(spec::tls::bare(host));
        let records = [store.issuer_file(host), earlier.join("server.pem")];
        if let Some(record) = records.iter().find_map(|file| leaf(file).ok()) {
            names.extend(record.names().into_iter().filter(|it| !removed.contains(it)));
        }
        let (issuer, bundle) = (store.sign_issuer(&request, host, &names)?, store.trusted()?);
        let install = CertificatesRequest { bundle, issuer, ..CertificatesRequest::default() };
        self.call(host, install).await.map(drop)
    }

    /// Waits until the host uses its issuer and the control log records it, so that it can be
    /// revoked.
    pub(crate) async fn await_issuer(&self, host: &str) -> Result<(), Failure> {
        let deadline = Instant::now() + RECORDED_MAX;
        while !self.ask(host).await?.is_issuer_in_use {
            if Instant::now() > deadline {
                return Err(Failure::failed(format!(
                    "{host} has not recorded its new issuer within {RECORDED_MAX:?}. Check \
                     `etcd-manager status` for quorum and warnings"
                )));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

pub(super) fn credentials_in(dir: &Path) -> TlsOptions {
    let (cert, key) = pair(dir, "client");
    TlsOptions {
        context: None,
        cert: Some(cert),
        key: Some(key),
        cacert: Some(dir.join(BUNDLE_FILE)),
    }
}

fn client(credentials: &TlsOptions, target: Target<'_>) -> Result<AgentClient<Channel>, Failure> {
    let TlsOptions { cert: Some(certificate), key: Some(key), cacert: Some(bundle), .. } =
        credentials.clone()
    else {
        let text = "your context has no certificate\nAdd one with `etcd-manager context add`";
        return Err(Failure::new(REFUSED, text));
    };
    let files = CertificateFiles { certificate, key };
    let dialer = connect::tunnel::dialer(connection::settings(files, bundle));
    let channel = connection::channel(target, Some(&dialer));
    let channel = channel.map_err(|error| Failure::failed(error.to_string()))?;
    Ok(AgentClient::new(channel).max_decoding_message_size(connection::MESSAGE_BYTES_MAX))
}

/// The context's operator, or else the first one.
pub(super) fn operator_dir(
    found: &PkiLocation,
    store: &Store,
    except: Option<&Path>,
) -> Result<PathBuf, Failure> {
    let saved = found.context.as_ref().and_then(|context| context.cert.as_ref()?.parent());
    let (mut all, ledger) = (store.people()?, store.ledger().unwrap_or_default());
    all.retain(|dir| {
        let is_operator = leaf(&pair(dir, "client").0)
            .is_ok_and(|it| it.role() == Some(Role::Operator) && !ledger.is_revoked(&it));
        is_operator && Some(dir.as_path()) != except
    });
    let chosen = all.iter().find(|dir| saved.is_some_and(|saved| is_same(dir, saved)));
    let Some(dir) = chosen.or_else(|| all.first()) else {
        let text = format!(
            "{} has no operator certificate to use for this. Create one with `etcd-manager pki \
             issue NEW-NAME --for operator`",
            store.dir.display()
        );
        return Err(Failure::new(REFUSED, text));
    };
    Ok(dir.clone())
}

/// Like [`operator_dir`], and renews the certificate if that is due.
fn operator(found: &PkiLocation, store: &Store, except: Option<&Path>) -> Result<PathBuf, Failure> {
    let dir = operator_dir(found, store, except)?;
    let (certificate, key) = pair(&dir, "client");
    let files = CertificateFiles { certificate, key };
    // An interrupted rotation can leave a new key with the old certificate.
    if leaf(&files.certificate)?.is_near_expiry(store.now) || !tls::is_pair(&files) {
        store.renew(&files.certificate, None)?;
    }
    Ok(dir)
}
