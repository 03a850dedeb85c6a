//! The commands that a remedy can name.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A command of `etcd-manager`. It travels as its arguments, so that an older client can print a newer
/// command, and always arrives as [`AdvisedCommand::Received`].
#[derive(Debug, Clone, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<String>", into = "Vec<String>")]
pub enum AdvisedCommand {
    /// Without an endpoint, the members are stopped.
    Adopt {
        endpoint: Option<String>,
    },
    Apply {
        file: Option<String>,
    },
    AddUser {
        user: String,
    },
    CreateBackup,
    ListBackups,
    VerifyBackup,
    Defragment {
        compact: bool,
    },
    Doctor,
    FollowEvents,
    Logs {
        node: String,
    },
    MoveMember {
        node: String,
    },
    ReplaceMember {
        node: String,
        now: bool,
    },
    Recover {
        lost: Vec<String>,
    },
    RecoverControlGroup,
    Restart {
        node: String,
    },
    Restore {
        snapshot: Option<String>,
    },
    RestoreAgain {
        revision: i64,
    },
    Resume,
    /// No names mean all nodes.
    Start {
        nodes: Vec<String>,
    },
    Status {
        agent: String,
    },
    /// The host is empty for an embedded agent.
    Undrain {
        host: String,
    },
    Received(Vec<String>),
}

impl AdvisedCommand {
    /// Reads a command line, as messages quote it.
    #[must_use]
    pub fn parse(line: &str) -> Option<Self> {
        shlex::split(line.strip_prefix("etcd-manager ")?).map(Self::Received)
    }

    /// Whether the command would do harm if it reached another cluster.
    #[must_use]
    pub fn changes_cluster(&self) -> bool {
        const VERBS: [&str; 11] = [
            "apply", "defrag", "destroy", "member", "recover", "restart", "restore", "resume",
            "start", "stop", "undrain",
        ];
        self.arguments().first().is_some_and(|verb| VERBS.contains(&verb.as_str()))
    }

    /// Whether the command signs a certificate or decrypts a backup.
    #[must_use]
    pub fn uses_offline_key(&self) -> bool {
        let arguments = self.arguments();
        let words = Vec::from_iter(arguments.iter().map(String::as_str));
        match words[..] {
            ["offboard" | "pki" | "token", ..] | ["user", "add", ..] | ["backup", "setup", ..] => {
                true
            }
            ["restore", ..] => !words.contains(&"--from-snapshot"),
            ["apply" | "member" | "control", ..] => words.contains(&"--ssh"),
            _ => false,
        }
    }

    #[must_use]
    pub fn arguments(&self) -> Vec<String> {
        let words: &[&str] = match self {
            Self::Adopt { endpoint: Some(url) } => &["adopt", "cluster.toml", "--endpoints", url],
            Self::Adopt { endpoint: None } => &["adopt", "cluster.toml", "--stopped"],
            Self::Apply { file: Some(file) } => &["apply", file],
            Self::Apply { file: None } => &["apply"],
            Self::AddUser { user } => &["user", "add", user],
            Self::CreateBackup => &["backup", "create"],
            Self::ListBackups => &["backup", "list"],
            Self::VerifyBackup => &["backup", "verify"],
            Self::Defragment { compact: true } => &["defrag", "--compact"],
            Self::Defragment { compact: false } => &["defrag"],
            Self::Doctor => &["doctor"],
            Self::FollowEvents => &["events", "--since", "5m", "--follow"],
            Self::Logs { node } => &["logs", node],
            Self::MoveMember { node } => {
                &["member", "move", node, "--host", "NEW-HOST", "--ssh", "root"]
            }
            Self::ReplaceMember { node, now: true } => &["member", "replace", node, "--now"],
            Self::ReplaceMember { node, now: false } => &["member", "replace", node],
            Self::Recover { lost } if lost.is_empty() => &["recover"],
            Self::Recover { lost } => &["recover", "--lost", &lost.join(",")],
            Self::RecoverControlGroup => &["control", "recover"],
            Self::Restart { node } => &["restart", node],
            Self::Restore { snapshot: Some(path) } => &["restore", "--from-snapshot", path],
            Self::Restore { snapshot: None } => &["restore"],
            Self::RestoreAgain { revision } => {
                &["restore", "--revision", &revision.to_string(), "--again"]
            }
            Self::Resume => &["resume"],
            Self::Start { nodes } => return [&["start".to_owned()], nodes.as_slice()].concat(),
            Self::Status { agent } => &["status", "--agent", agent],
            Self::Undrain { host } if host.is_empty() => &["undrain"],
            Self::Undrain { host } => &["undrain", host],
            Self::Received(arguments) => return arguments.clone(),
        };
        words.iter().map(|&word| word.to_owned()).collect()
    }
}

impl PartialEq for AdvisedCommand {
    fn eq(&self, other: &Self) -> bool {
        self.arguments() == other.arguments()
    }
}

impl From<Vec<String>> for AdvisedCommand {
    fn from(arguments: Vec<String>) -> Self {
        Self::Received(arguments)
    }
}

impl From<AdvisedCommand> for Vec<String> {
    fn from(command: AdvisedCommand) -> Self {
        command.arguments()
    }
}

/// The command line, quoted for a shell.
impl fmt::Display for AdvisedCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("etcd-manager")?;
        self.arguments().iter().try_for_each(|it| write!(f, " {}", base::shell::word(it)))
    }
}
