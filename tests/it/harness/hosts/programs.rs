//! Hosts that run programs chosen by the test.

use std::{fs, path::PathBuf};

use anyhow::Result;

use super::Hosts;
use crate::harness::oracle;

/// Replacements for the programs under test.
#[derive(Debug)]
pub(crate) struct Programs {
    /// The `etcd-manager` of all hosts and of the operator. Its `etcd-node` is in the same directory.
    pub(crate) manager: Option<PathBuf>,
    /// A stock etcd to run instead of `etcd-node`.
    pub(crate) node: Option<PathBuf>,
}

impl Hosts {
    /// Hosts as in [`Hosts::apart`], with certificates and running agents. `agent_keys` is added to each `[agent]` table.
    ///
    /// # Errors
    /// As [`Hosts::plaintext`].
    pub(crate) fn apart_with_tls(
        count: u8,
        programs: Programs,
        agent_keys: String,
    ) -> Result<Self> {
        let mut hosts = Self::apart(count, 0)?;
        hosts.manager = programs.manager;
        hosts.binary = programs.node;
        hosts.agent_keys = agent_keys;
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
