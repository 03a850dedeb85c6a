//! Hosts that run programs chosen by the test.

use std::{fs, path::PathBuf};

use anyhow::Result;

use super::Hosts;
use crate::harness::oracle;

impl Hosts {
    /// Hosts as in [`Hosts::apart`], with certificates and running agents. Without a `binary`, they run `etcd-node`.
    ///
    /// # Errors
    /// As [`Hosts::plaintext`].
    pub(crate) fn apart_with_tls(count: u8, binary: Option<PathBuf>) -> Result<Self> {
        let mut hosts = Self::apart(count, 0)?;
        hosts.binary = binary;
        hosts.certified("")
    }

    /// Like [`Hosts::with_tls`], with the programs copied into the test's directory. Nodes that run
    /// as another user may be unable to reach the build directory.
    ///
    /// # Errors
    /// As [`Hosts::plaintext`].
    pub(crate) fn with_tls_and_copied_programs(count: u8, extra: &str) -> Result<Self> {
        let mut hosts = Self::without_agents(count, 0)?;
        for name in ["etcd-manager", "etcd-node"] {
            fs::copy(oracle::manager().with_file_name(name), hosts.root.path().join(name))?;
        }
        hosts.manager = Some(hosts.root.path().join("etcd-manager"));
        hosts.certified(extra)
    }

    /// The operator's `etcd-manager`.
    pub(crate) fn manager(&self) -> PathBuf {
        self.manager.clone().unwrap_or_else(oracle::manager)
    }

    /// The arguments, followed by the options for the operator's certificate.
    pub(crate) fn with_certificate(&self, arguments: &[&str]) -> Vec<String> {
        let options = self.shown().into_iter().flat_map(|(name, file)| [format!("--{name}"), file]);
        arguments.iter().map(|&word| word.to_owned()).chain(options).collect()
    }
}
