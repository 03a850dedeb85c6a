//! The messages of an enrolment, as lines of JSON on one TLS connection to the agent port.
//!
//! The host has no certificate yet, so TLS authenticates only the operator. The host sends an
//! [`Application`], whose proof authenticates its key. The operator replies with a [`Grant`], and
//! the host confirms it with a [`Receipt`].

use std::{collections::BTreeMap, fmt, io, path::PathBuf};

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};

const MESSAGE_BYTES_MAX: u64 = 1024 * 1024;

/// A host's request for its issuer certificate.
#[derive(Debug, Serialize, Deserialize)]
pub struct Application {
    pub host: String,
    /// The ID of the host's token.
    pub token: String,
    /// The certificate request, as PEM.
    pub request: String,
    pub proof: String,
}

/// The operator's reply to a valid application.
#[derive(Debug, Serialize, Deserialize)]
pub struct Grant {
    /// The issuer certificate, as PEM.
    pub issuer: String,
    /// The CA bundle, as PEM.
    pub ca: String,
    /// The lifetime of the host's certificates.
    pub lifetime_seconds: u64,
    #[serde(default)]
    pub files: SecretFiles,
    /// Serial numbers that the host rejects from its first connection on.
    #[serde(default)]
    pub revoked: Vec<String>,
}

/// The backup key, store credentials and password files of the spec, by their paths on the host.
#[derive(Default, Serialize, Deserialize)]
pub struct SecretFiles(pub BTreeMap<PathBuf, Vec<u8>>);

impl fmt::Debug for SecretFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.keys()).finish()
    }
}

/// The result of installing a grant.
#[derive(Debug, Serialize, Deserialize)]
pub struct Receipt {
    pub error: Option<String>,
}

/// Sends one message.
pub async fn send<T: Serialize>(io: &mut (impl AsyncWrite + Unpin), message: &T) -> io::Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    io.write_all(&line).await?;
    io.flush().await
}

/// Receives one message. The sides take turns, so nothing follows it in the stream.
pub async fn receive<T: DeserializeOwned>(io: &mut (impl AsyncRead + Unpin)) -> io::Result<T> {
    let mut line = Vec::new();
    if BufReader::new(io.take(MESSAGE_BYTES_MAX)).read_until(b'\n', &mut line).await? == 0 {
        return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the connection was closed"));
    }
    Ok(serde_json::from_slice(&line)?)
}
