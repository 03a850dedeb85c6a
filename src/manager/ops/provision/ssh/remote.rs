//! Runs the `etcd-manager` that is installed on a host.

use spec::ClusterSpec;

use super::{
    route,
    shell::{SCRIPT_MAX, Shell},
};
use crate::{
    connect::{HeldSpec, options::TlsOptions},
    outcome::{Failure, NO_AGENT},
};

const SCRIPT: &str = r#"
etcd-manager help "$1" </dev/null >/dev/null 2>&1 || {
    echo "its etcd-manager is missing or has no $1 command. Upgrade it (docs/handbook/upgrades.md)" >&2
    exit 1
}
exec etcd-manager "$@""#;

/// How to log in to the hosts.
#[derive(Debug)]
pub(crate) struct Login {
    pub(crate) user: String,
    pub(crate) may_prompt: bool,
}

impl Login {
    fn shell(&self, host: &str) -> Shell {
        Shell { user: self.user.clone(), host: host.to_owned(), may_prompt: self.may_prompt }
    }

    /// Tunnels to the agent ports that this machine cannot reach, and saves that in the context.
    pub(crate) async fn choose_routes(
        &self,
        spec: &ClusterSpec,
        tls: &TlsOptions,
    ) -> Result<Option<String>, Failure> {
        for host in HeldSpec::of(spec, 0).hosts {
            route::choose(spec, &self.shell(&host), false).await;
        }
        route::save(spec, tls)
    }

    /// Runs a command as root, and returns its standard output.
    pub(crate) async fn run(
        &self,
        host: &str,
        arguments: &[&str],
        input: &[u8],
    ) -> Result<String, Failure> {
        let output = self.shell(host).run(SCRIPT, arguments, &[input], SCRIPT_MAX).await;
        output.map_err(|error| Failure::new(NO_AGENT, format!("{host}: {error}")))
    }
}
