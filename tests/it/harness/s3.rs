//! A mock S3 server that checks signatures and injects faults (`s3.py`).

use std::{fs, path::Path, time::Duration};

use anyhow::{Context, Result};
use disk::RealDisk;
use tempfile::TempDir;

use super::{child::Process, oracle, ports::Port, wait};

pub(crate) const SECRET: &str = "open-sesame";

/// A server with the buckets `one` and `two`. Dropping it kills the process.
#[derive(Debug)]
pub(crate) struct S3 {
    server: Process,
    pub(crate) endpoint: String,
    dir: TempDir,
    _port: Port,
}

impl S3 {
    /// Starts it on an address of the calling thread's network.
    pub(crate) fn start(address: &str) -> Result<Self> {
        Self::with_scheme("http", address)
    }

    /// Like [`S3::start`], with the scheme `http` or `https`.
    pub(crate) fn with_scheme(scheme: &str, address: &str) -> Result<Self> {
        let (dir, port) = (tempfile::tempdir()?, Port::take()?);
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/harness/s3.py");
        let (number, at) = (port.number().to_string(), dir.path().display().to_string());
        let arguments = ["python3", script, scheme, address, &number, &at].map(str::to_owned);
        // Use the same Python as scripts/fetch/clients.
        let own = ["PATH", "HOME"].map(|name| (name, std::env::var_os(name).unwrap_or_default()));
        let all = own.into_iter().chain([("PYTHONPATH", oracle::clients("python")?.into())]);
        let environment: Vec<_> =
            all.map(|(name, value)| (name.to_owned(), value.display().to_string())).collect();
        let server = Process::start(
            Path::new("/usr/bin/env"),
            &arguments,
            &environment,
            &dir.path().join("log"),
        )?;
        let started =
            Self { server, endpoint: format!("{scheme}://{address}:{number}"), dir, _port: port };
        started.fail("")?;
        started.write_credentials(SECRET)?;
        wait::until_blocking(Duration::from_secs(60), "S3 listens", || started.calls())
            .with_context(|| started.server.log_tail())?;
        Ok(started)
    }

    /// The path of a credentials file for it.
    pub(crate) fn credentials(&self) -> String {
        self.file("credentials")
    }

    /// The path of one of its files.
    pub(crate) fn file(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    /// Rewrites the credentials file with this secret key.
    pub(crate) fn write_credentials(&self, secret: &str) -> Result<()> {
        let lines = self.variables(secret).map(|(name, value)| format!("{name}={value}\n"));
        Ok(disk::replace(&RealDisk, self.credentials().as_ref(), lines.concat().as_bytes())?)
    }

    /// The credentials as environment variables. This endpoint variable takes precedence over all
    /// others.
    pub(crate) fn variables(&self, secret: &str) -> [(String, String); 4] {
        [
            ("AWS_ENDPOINT_URL_S3", &*self.endpoint),
            ("AWS_REGION", "us-east-1"),
            ("AWS_ACCESS_KEY_ID", "tester"),
            ("AWS_SECRET_ACCESS_KEY", secret),
        ]
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
    }

    /// Sets the fault of bucket `one`: `down`, `hang`, `hang CALL`, `deny CALL`, `flip`, `checksum`
    /// (as with Object Lock), `archive PART_OF_KEY`, or empty for none. The bucket also has two
    /// keys under `shared/` that are not valid paths. `stall PART_OF_KEY` blocks the requests for
    /// matching objects, and creates the file `stalled`. `write-once` refuses overwrites and
    /// deletions, as a bucket lock of R2 does. `deny missing` answers 403 instead of 404.
    pub(crate) fn fail(&self, how: &str) -> Result<()> {
        Ok(disk::replace(&RealDisk, &self.dir.path().join("fault"), how.as_bytes())?)
    }

    /// The number of requests served whose path contains `part`. `call` is `list`, `part`, an HTTP
    /// method in lower case, or empty for all.
    pub(crate) fn requests(&self, call: &str, part: &str) -> Result<usize> {
        Ok(self.calls()?.lines().filter(|it| it.starts_with(call) && it.contains(part)).count())
    }

    /// A `CALL PATH` line for each request served.
    pub(crate) fn calls(&self) -> Result<String> {
        Ok(fs::read_to_string(self.dir.path().join("calls"))?)
    }
}
