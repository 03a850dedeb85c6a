//! SeaweedFS and Azurite on loopback, with telemetry off. `scripts/fetch/object-stores` installs them.

use std::{path::PathBuf, time::Duration};

use anyhow::{Context, Result, ensure};
use aws_lc_rs::hmac;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use disk::RealDisk;
use serde_json::json;
use tempfile::TempDir;

use super::{child::Process, http, ports::Port, wait};

const START_MAX: Duration = Duration::from_secs(120);
/// The domain below which SeaweedFS serves virtual-hosted requests.
pub(crate) const S3_DOMAIN: &str = "s3.localhost";
const AZURE_ACCOUNT: &str = "tester";
const AZURE_KEY: &[u8] = b"open-sesame";

/// A real S3 server. Unsigned requests may do everything, so that a test can set up buckets.
#[derive(Debug)]
pub(crate) struct SeaweedFs {
    _server: Process,
    pub(crate) endpoint: String,
    _directory: TempDir,
    _ports: Vec<Port>,
}

impl SeaweedFs {
    /// Starts it with the users `admin` and `backup`. The latter has only the rights of a bucket policy.
    pub(crate) fn start() -> Result<Self> {
        let program = installed("seaweedfs")?.join("bin/weed");
        let (directory, ports) = (tempfile::tempdir()?, Port::take_many(8)?);
        let user = |name: &str, actions: &[&str]| {
            let keys = json!([{ "accessKey": name, "secretKey": "open-sesame" }]);
            json!({ "name": name, "credentials": keys, "actions": actions })
        };
        let all = ["Admin", "Read", "List", "Write"];
        let anonymous = json!({ "name": "anonymous", "actions": all });
        let users = json!({ "identities": [anonymous, user("admin", &all), user("backup", &[])] });
        disk::replace(&RealDisk, &directory.path().join("users"), users.to_string().as_bytes())?;
        let root = directory.path().display();
        let flags = format!(
            "-logtostderr server -s3 -dir={root} -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false \
             -master.peers=none -master.volumeSizeLimitMB=64 -volume.max=100 -volume.minFreeSpace=0 \
             -s3.config={root}/users -s3.domainName={S3_DOMAIN} -s3.port.iceberg=0 \
             -s3.localSocket={root}/s3.sock -filer.localSocket={root}/filer.sock"
        );
        let mut arguments: Vec<String> = flags.split(' ').map(str::to_owned).collect();
        for (service, pair) in ["s3", "master", "volume", "filer"].iter().zip(ports.chunks(2)) {
            arguments.push(format!("-{service}.port={}", pair[0].number()));
            arguments.push(format!("-{service}.port.grpc={}", pair[1].number()));
        }
        let server = Process::start(&program, &arguments, &[], &directory.path().join("log"))?;
        let endpoint = ports[0].url();
        wait::until_blocking(START_MAX, "SeaweedFS answers", || send("GET", &endpoint, "/", ""))
            .with_context(|| server.log_tail())?;
        Ok(Self { _server: server, endpoint, _directory: directory, _ports: ports })
    }

    /// Sends an unsigned request; `rest` as [`http::request_with`] takes it.
    pub(crate) fn send(&self, method: &str, path: &str, rest: &str) -> Result<String> {
        send(method, &self.endpoint, path, rest)
    }

    /// Creates a bucket with Object Lock and a default retention period.
    pub(crate) fn create_locked_bucket(&self, name: &str) -> Result<()> {
        self.send("PUT", &format!("/{name}"), "x-amz-bucket-object-lock-enabled: true\r\n\r\n")?;
        let lock = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention><Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule></ObjectLockConfiguration>";
        self.send("PUT", &format!("/{name}?object-lock"), &format!("Accept: */*\r\n\r\n{lock}"))
            .map(drop)
    }

    /// The lines of a credentials file for a user.
    pub(crate) fn credentials(&self, user: &str) -> String {
        format!(
            "AWS_ENDPOINT_URL={}\nAWS_REGION=us-east-1\nAWS_ACCESS_KEY_ID={user}\nAWS_SECRET_ACCESS_KEY=open-sesame\n",
            self.endpoint
        )
    }
}

/// Microsoft's emulator of Azure Blob Storage.
#[derive(Debug)]
pub(crate) struct Azurite {
    _server: Process,
    port: Port,
    _directory: TempDir,
}

impl Azurite {
    /// Starts it with one account, and the container `one`.
    pub(crate) fn start() -> Result<Self> {
        let program = installed("azurite")?.join("node_modules/.bin/azurite-blob");
        let (directory, port) = (tempfile::tempdir()?, Port::take()?);
        let flags = format!(
            "--blobHost 127.0.0.1 --blobPort {} --disableTelemetry --inMemoryPersistence --skipApiVersionCheck",
            port.number()
        );
        let arguments: Vec<String> = flags.split(' ').map(str::to_owned).collect();
        let account = format!("{AZURE_ACCOUNT}:{}", STANDARD.encode(AZURE_KEY));
        let path = std::env::var_os("PATH").unwrap_or_default().display().to_string();
        let environment = [("AZURITE_ACCOUNTS".to_owned(), account), ("PATH".to_owned(), path)];
        let log = directory.path().join("log");
        let server = Process::start(&program, &arguments, &environment, &log)?;
        let create = format!("/{AZURE_ACCOUNT}/one?restype=container&{}", Self::signature("rwlc"));
        wait::until_blocking(START_MAX, "Azurite answers", || {
            send("PUT", &port.url(), &create, "Accept: */*\r\n\r\n")
        })
        .with_context(|| server.log_tail())?;
        Ok(Self { _server: server, port, _directory: directory })
    }

    /// Writes a blob into `one`; its name is percent-encoded.
    pub(crate) fn put(&self, name: &str) -> Result<()> {
        let path = format!("/{AZURE_ACCOUNT}/one/{name}?{}", Self::signature("rwlc"));
        send("PUT", &self.port.url(), &path, "x-ms-blob-type: BlockBlob\r\n\r\nx").map(drop)
    }

    /// A connection string with the account key, or with a signature for these permissions.
    pub(crate) fn connection_string(&self, permissions: Option<&str>) -> String {
        let secret = permissions.map_or_else(
            || format!("AccountKey={}", STANDARD.encode(AZURE_KEY)),
            |permissions| format!("SharedAccessSignature={}", Self::signature(permissions)),
        );
        let endpoint = format!("{}/{AZURE_ACCOUNT}", self.port.url());
        format!("BlobEndpoint={endpoint};AccountName={AZURE_ACCOUNT};{secret}")
    }

    /// A shared access signature for the account.
    fn signature(permissions: &str) -> String {
        let (expiry, version) = ("2100-01-01T00:00:00Z", "2019-12-12");
        let signed = format!("{AZURE_ACCOUNT}\n{permissions}\nb\nsco\n\n{expiry}\n\n\n{version}\n");
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, AZURE_KEY), signed.as_bytes());
        let tag = STANDARD.encode(tag).replace('+', "%2B").replace('=', "%3D");
        format!("sv={version}&ss=b&srt=sco&sp={permissions}&se={expiry}&sig={tag}")
    }
}

fn installed(name: &str) -> Result<PathBuf> {
    let mark = format!("object-stores/{name}/complete");
    Ok(oracle::cached(&mark, name, "scripts/fetch/object-stores")?.with_file_name(""))
}

fn send(method: &str, url: &str, path: &str, rest: &str) -> Result<String> {
    let answer = http::request_with(method, url, path, rest)?;
    ensure!((200..300).contains(&answer.code), "{method} {path}: {answer:?}");
    Ok(answer.body)
}
