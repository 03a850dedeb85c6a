//! Runs the `etcd-manager` that is installed on a host.

use super::session::{SCRIPT_MAX, Session};
use crate::outcome::{Failure, NO_AGENT};

const SCRIPT: &str = r#"
etcd-manager help "$1" </dev/null >/dev/null 2>&1 || {
    echo "its etcd-manager is missing or has no $1 command. Upgrade it (docs/start/install.md)" >&2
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
    /// Runs a command as root, and returns its standard output.
    pub(crate) async fn run(
        &self,
        host: &str,
        arguments: &[&str],
        input: &[u8],
    ) -> Result<String, Failure> {
        let session =
            Session { user: self.user.clone(), host: host.to_owned(), may_prompt: self.may_prompt };
        let output = session.run(SCRIPT, arguments, &[input], SCRIPT_MAX).await;
        output.map_err(|error| Failure::new(NO_AGENT, format!("{host}: {error}")))
    }
}
