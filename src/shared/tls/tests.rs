//! Fixtures for tests with real files and real handshakes over loopback.

mod cached;
mod fallback;
mod files;
mod handshakes;
mod issuers;
mod issuing;
mod readers;
mod reloading;

use std::{
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use base::{Clock, SystemClock};
use rcgen::{
    CertificateRevocationListParams, Issuer, KeyIdMethod, KeyPair, RevokedCertParams, SerialNumber,
};
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};

use crate::{
    authority::{Authority, Purpose, Request},
    *,
};

/// A directory with a CA and the certificates that it issued.
struct Pki {
    dir: TempDir,
    authority: Authority,
}

fn now() -> SystemTime {
    SystemClock.wall()
}

#[expect(clippy::disallowed_methods, reason = "a test's file need not be durable")]
fn put(file: &Path, text: &str) {
    use std::os::unix::fs::PermissionsExt;
    // Replace the file by renaming, as deployment tools do.
    let draft = file.with_extension("new");
    fs::write(&draft, text).unwrap();
    fs::set_permissions(&draft, fs::Permissions::from_mode(0o600)).unwrap();
    fs::rename(&draft, file).unwrap();
}

impl Pki {
    fn new() -> Self {
        Self::named("test")
    }

    fn named(name: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let authority = Authority::create(name, now()).unwrap();
        put(&dir.path().join("ca.pem"), &authority.bundle());
        Self { dir, authority }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn bundle(&self) -> PathBuf {
        self.path("ca.pem")
    }

    fn issue(&self, name: &str, hosts: &[&str], purpose: Purpose) -> CertificateFiles {
        self.issue_at(name, hosts, purpose, now())
    }

    fn issue_at(
        &self,
        name: &str,
        hosts: &[&str],
        purpose: Purpose,
        at: SystemTime,
    ) -> CertificateFiles {
        let request = Request {
            common_name: name.to_owned(),
            hosts: hosts.iter().map(|host| (*host).to_owned()).collect(),
            purpose,
            lifetime: Duration::from_secs(3600),
        };
        let issued = self.authority.issue(&request, at).unwrap();
        let files = CertificateFiles {
            certificate: self.path(&format!("{name}.pem")),
            key: self.path(&format!("{name}-key.pem")),
        };
        put(&files.key, &issued.key);
        put(&files.certificate, &issued.certificate);
        files
    }

    fn server(&self) -> ServerTls {
        let identity = self.issue("server", &["127.0.0.1", "localhost"], Purpose::Server);
        ServerTls::new(ServerSettings::mutual(identity, self.bundle())).unwrap()
    }

    fn client(&self, identity: Option<CertificateFiles>) -> ClientTls {
        ClientTls::new(ClientSettings::new(identity, Roots::File(self.bundle()))).unwrap()
    }
}

/// Connects `client` to `server` and sends a byte each way. Returns the chain or error seen by the
/// server and by the client.
async fn meet(
    server: &ServerTls,
    client: &ClientTls,
    host: &str,
) -> (Result<Vec<Certificate>, String>, Result<Vec<Certificate>, String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address: SocketAddr = listener.local_addr().unwrap();
    let accept = async {
        let (io, from) = listener.accept().await.unwrap();
        let mut io = server.accept(io, from).await.map_err(|error| error.to_string())?;
        let byte = io.read_u8().await.map_err(|error| error.to_string())?;
        io.write_u8(byte).await.map_err(|error| error.to_string())?;
        io.shutdown().await.map_err(|error| error.to_string())?;
        Ok(certificates(&io))
    };
    let dial = async {
        let io = TcpStream::connect(address).await.unwrap();
        let mut io = client.connect(host, io).await.map_err(|error| error.to_string())?;
        io.write_u8(7).await.map_err(|error| error.to_string())?;
        io.read_u8().await.map_err(|error| error.to_string())?;
        Ok(certificates(&io))
    };
    tokio::join!(accept, dial)
}

fn certificates(io: &TlsIo) -> Vec<Certificate> {
    io.peer_certificates().iter().map(|der| Certificate::parse(der).unwrap()).collect()
}

fn revocation_list(serials: &[&[u8]]) -> String {
    let key = KeyPair::generate().unwrap();
    let params = authority::params("crl", now(), Duration::from_secs(60)).unwrap();
    let issuer = Issuer::new(params, key);
    let revoked = serials.iter().map(|serial| RevokedCertParams {
        serial_number: SerialNumber::from_slice(serial),
        revocation_time: now().into(),
        reason_code: None,
        invalidity_date: None,
    });
    let list = CertificateRevocationListParams {
        this_update: now().into(),
        next_update: (now() + Duration::from_secs(60)).into(),
        crl_number: SerialNumber::from(1u64),
        issuing_distribution_point: None,
        revoked_certs: revoked.collect(),
        key_identifier_method: KeyIdMethod::Sha256,
    };
    list.signed_by(&issuer).unwrap().pem().unwrap()
}
