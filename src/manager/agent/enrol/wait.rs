//! Enrolment mode: the agent waits on its port until an operator signs its issuer certificate.

use std::{
    io,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use base::{Clock, ErrorChain};
use disk::Disk;
use futures::{StreamExt, stream::FuturesUnordered};
use sd_notify::NotifyState;
use spec::{
    agent_file::AgentFile,
    tls::{HOSTS_DIR, bare},
};
use tls::{Certificate, Clients, Refusals, Role, ServerSettings, ServerTls, issuer};
use tokio::{
    net::{TcpListener, TcpStream},
    time::timeout,
};

use crate::{
    enrol::{
        pending::Pending,
        protocol::{self, Application, Grant, Receipt, SecretFiles},
        socket,
        token::HostSetup,
    },
    error::AgentError,
    init,
    state_dir::{self, SOCKET},
};

/// Timeout for a whole exchange with an operator.
const EXCHANGE_MAX: Duration = Duration::from_secs(60);
/// Further connections wait in the kernel's queue.
const CONNECTIONS_MAX: usize = 256;
/// Delay after a failed `accept`.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// An agent in enrolment mode.
struct Applicant<'a> {
    host: &'a str,
    pending: &'a Pending,
    disk: &'a dyn Disk,
    clock: &'a dyn Clock,
    tls: ServerTls,
    refusals: Refusals,
}

/// Returns once this host has its certificates and its token is deleted.
pub(crate) async fn wait(
    file: &AgentFile,
    state_dir: &Path,
    disk: Arc<dyn Disk>,
    clock: &Arc<dyn Clock>,
    pid_file: Option<&PathBuf>,
) -> Result<(), AgentError> {
    let pending = Pending::of(state_dir);
    let own = tls::self_signed::ensure(&*disk, &pending.dir, &[], 1, clock.wall())?;
    let mut settings = ServerSettings::mutual(own, pending.ca_file());
    if let Clients::Certified { revoked, .. } = &mut settings.clients {
        *revoked = revocation_list(file);
    }
    let applicant = Applicant {
        host: &file.host,
        pending: &pending,
        disk: &*disk,
        clock: &**clock,
        tls: ServerTls::new(settings)?,
        refusals: Refusals::default(),
    };
    let address = file.listen;
    let port = tls::listen(address, false).map_err(|source| match source.kind() {
        io::ErrorKind::AddrNotAvailable => AgentError::NoSuchAddress { address },
        _ => AgentError::Address { address, source },
    })?;
    let listener = state_dir::bind(&*disk, state_dir)?;
    let describe = {
        let (pending, disk, clock) = (pending.clone(), disk.clone(), clock.clone());
        move || pending.describe(&*disk, clock.wall())
    };
    init::leave_pid_file(&*disk, pid_file);
    init::notify(NotifyState::Ready);
    tokio::select! {
        () = applicant.serve(&port) => Ok(()),
        () = report(describe.clone()) => Ok(()),
        served = socket::serve(listener, file.host.clone(), describe) => served.map_err(|error| {
            AgentError::Socket { path: state_dir.join(SOCKET), source: io::Error::other(error) }
        }),
    }
}

/// The list that `agent.toml` names, or else the one from an earlier enrolment. The latter is
/// skipped if it is damaged, because enrolling is what recreates it.
fn revocation_list(file: &AgentFile) -> Option<PathBuf> {
    let tls = file.tls.as_ref()?;
    tls.revoked.clone().or_else(|| {
        let dir = tls.certificate.parent()?;
        (!issuer::revoked_serials(dir).is_empty()).then(|| dir.join(issuer::CRL_FILE))
    })
}

/// Notifies systemd's watchdog, and reports each change of state. Never returns.
async fn report(describe: impl Fn() -> String) {
    let mut reported = String::new();
    loop {
        init::notify(NotifyState::Watchdog);
        let text = describe();
        if text != reported {
            tracing::info!("{text}");
            init::notify(NotifyState::Status(&text));
            reported = text;
        }
        tokio::time::sleep(init::poll_interval()).await;
    }
}

impl Applicant<'_> {
    /// Handles connections concurrently, until one of them enrols this host.
    async fn serve(&self, port: &TcpListener) {
        let mut exchanges = FuturesUnordered::new();
        loop {
            tokio::select! {
                accepted = tls::accept(port), if exchanges.len() < CONNECTIONS_MAX => match accepted {
                    Ok((io, from)) => exchanges.push(self.attend(io, from)),
                    Err(error) => {
                        tracing::warn!("cannot accept a connection: {error}");
                        tokio::time::sleep(RETRY_DELAY).await;
                    }
                },
                Some(is_enrolled) = exchanges.next() => if is_enrolled {
                    return;
                },
            }
        }
    }

    /// Handles one connection. Returns whether it enrolled this host.
    async fn attend(&self, io: TcpStream, from: SocketAddr) -> bool {
        let mut io = match tls::admit(Some(&self.tls), io, from).await {
            Ok(io) => io,
            Err(error) => {
                self.refusals.log(from, &error);
                return false;
            }
        };
        // Only the CA itself certifies operators. A longer chain comes from some host's issuer.
        let caller = match io.peer_certificates() {
            [only] => Certificate::parse(only).ok(),
            _ => None,
        };
        let Some(operator) = caller.filter(|it| it.role() == Some(Role::Operator)) else {
            tracing::debug!("rejected {from}: only an operator can enrol this host");
            return false;
        };
        let exchange = async {
            let (dir, application) = self.application()?;
            protocol::send(&mut io, &application).await?;
            self.install(&dir, &protocol::receive(&mut io).await?)
        };
        let result = timeout(EXCHANGE_MAX, exchange).await.unwrap_or_else(|late| Err(late.into()));
        let error = result.err().map(|error| error.to_string());
        match &error {
            None => tracing::info!("enrolled by {} from {from}", operator.common_name),
            Some(error) => tracing::warn!("the enrolment by {from} did not finish: {error}"),
        }
        let receipt = Receipt { error };
        // If the receipt is lost, the operator's next attempt finds this host enrolled.
        drop(timeout(EXCHANGE_MAX, protocol::send(&mut io, &receipt)).await);
        receipt.error.is_none()
    }

    /// Returns the host's certificate directory and its application. The token is read each time,
    /// because `join` may have replaced it.
    fn application(&self) -> io::Result<(PathBuf, Application)> {
        let token = self.pending.token(self.disk)?;
        let dir = token.setup.pki.join(HOSTS_DIR).join(bare(self.host));
        let request = issuer::request(self.disk, &dir).map_err(|error| described(&error))?;
        let proof = token.secret.prove(&token.host, &request);
        Ok((dir, Application { token: token.secret.id(), host: token.host, request, proof }))
    }

    fn install(&self, dir: &Path, grant: &Grant) -> io::Result<()> {
        install_files(self.disk, &grant.files, &self.pending.token(self.disk)?.setup)?;
        let (lifetime, now) = (Duration::from_secs(grant.lifetime_seconds), self.clock.wall());
        issuer::revoke(self.disk, dir, &grant.revoked, now).map_err(|error| described(&error))?;
        issuer::install(self.disk, dir, self.host, &grant.issuer, &grant.ca, lifetime, now)
            .map_err(|error| described(&error))?;
        self.pending.finish(self.disk)
    }
}

/// Creates the missing files, readable only by the agent. Only the paths in the token are accepted,
/// because the host's administrator has agreed to those.
fn install_files(disk: &dyn Disk, files: &SecretFiles, setup: &HostSetup) -> io::Result<()> {
    for (path, content) in &files.0 {
        let name = path.display();
        if disk.exists(path)? {
            continue;
        }
        let is_in_pki = path.starts_with(&setup.pki) && path.iter().all(|name| name != "..");
        if !is_in_pki && !setup.files.iter().any(|listed| listed.contains(path)) {
            return Err(io::Error::other(format!(
                "the spec needs {name}, which the host's token does not list. Copy that file to the host from pki/host-files, or join with a new token from `etcd-manager token`"
            )));
        }
        let made = path.parent().map_or(Ok(()), |dir| disk.create_dir_all(dir));
        made.and_then(|()| disk::replace(disk, path, content)).map_err(|error| {
            io::Error::other(format!(
                "cannot write {name}: {error}. Copy that file to the host from pki/host-files"
            ))
        })?;
    }
    Ok(())
}

fn described(error: &tls::TlsError) -> io::Error {
    io::Error::other(ErrorChain(error).to_string())
}

#[cfg(test)]
mod tests {
    use disk::RealDisk;

    use super::*;

    #[test]
    fn only_missing_files_that_the_token_lists_are_written() {
        let dir = tempfile::tempdir().unwrap();
        let (file, pki) = (dir.path().join("keys/backup.key"), dir.path().join("pki"));
        let files = |content: &[u8]| SecretFiles([(file.clone(), content.to_vec())].into());
        let mut setup = HostSetup { pki, ..HostSetup::default() };
        assert!(install_files(&RealDisk, &files(b"unlisted"), &setup).is_err());
        setup.files = Some(vec![file.clone()]);
        install_files(&RealDisk, &files(b"first"), &setup).unwrap();
        install_files(&RealDisk, &files(b"second"), &setup).unwrap();
        assert_eq!(disk::read(&RealDisk, &file).unwrap(), b"first");
    }
}
