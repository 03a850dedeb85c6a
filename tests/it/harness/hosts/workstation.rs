//! etcd clients on the workstation. With the production profile they present a user's certificate.

use std::{path::PathBuf, thread::JoinHandle};

use anyhow::{Result, ensure};

use super::{Hosts, OPERATOR, joined};
use crate::harness::{
    api,
    ctl::Said,
    oracle::{self, Version},
    values,
};

impl Hosts {
    /// The client URL of a host's node.
    pub(crate) fn url(&self, number: u8) -> String {
        let scheme = if self.production.is_some() { "https" } else { "http" };
        format!("{scheme}://{}:2379", self.host(number))
    }

    /// All client URLs.
    pub(crate) fn urls(&self) -> Vec<String> {
        self.numbers.iter().map(|number| self.url(*number)).collect()
    }

    /// The directory of a user's certificate, if the cluster requires one.
    fn credentials(&self, user: &str) -> Option<PathBuf> {
        self.production.is_some().then(|| self.person(user))
    }

    /// Runs `etcdctl` as `root` against all members, and returns its output. It must succeed.
    pub(crate) fn etcdctl(&self, arguments: &[&str]) -> Result<String> {
        let output = self.etcdctl_as("root", &self.numbers, arguments)?;
        ensure!(output.code == 0, "etcdctl {arguments:?}: {output:?}");
        Ok(output.out)
    }

    /// Runs `etcdctl` as a user against the nodes of these hosts.
    ///
    /// # Errors
    /// If it cannot be started. A non-zero exit status is not an error.
    pub(crate) fn etcdctl_as(&self, user: &str, hosts: &[u8], arguments: &[&str]) -> Result<Said> {
        let urls: Vec<String> = hosts.iter().map(|number| self.url(*number)).collect();
        let mut options = vec![format!("--endpoints={}", urls.join(","))];
        if let Some(dir) = self.credentials(user) {
            let files = [("cacert", "ca.pem"), ("cert", "client.pem"), ("key", "client-key.pem")];
            options.extend(files.map(|(name, file)| format!("--{name}={}/{file}", dir.display())));
        }
        let options: Vec<&str> = options.iter().map(String::as_str).collect();
        let program = oracle::tool(Version::V35, "etcdctl")?;
        joined(self.run_on(OPERATOR, program, &[&options, arguments].concat()))
    }

    /// Writes partly compressible values under `prefix` as `app`. Returns the last revision.
    pub(crate) fn fill(&self, prefix: &str, megabytes: u64) -> Result<i64> {
        let (url, prefix) = (self.url(self.numbers[0]), prefix.to_owned());
        joined(self.as_user("app", async move || {
            values::fill(&mut api::Api::lazy(&url)?.kv, &prefix, megabytes).await
        }))
    }

    /// Runs `work` in the background on the workstation. Each [`api::Api`] that it creates connects
    /// as `user`.
    pub(crate) fn as_user<T: Send + 'static>(
        &self,
        user: &str,
        work: impl AsyncFnOnce() -> Result<T> + Send + 'static,
    ) -> JoinHandle<Result<T>> {
        let credentials = self.credentials(user);
        self.network.on(OPERATOR, move || {
            if let Some(dir) = credentials {
                api::use_certificate(&dir)?;
            }
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(work())
        })
    }
}
