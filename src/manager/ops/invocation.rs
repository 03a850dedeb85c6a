//! Completes advised commands just before they are printed. The agents that advise them do not know how
//! the operator reaches the cluster.

use host::problem::AdvisedCommand;

use crate::connect::ssh_user;

/// The options that a command needs on this machine.
#[derive(Debug, Clone, Default)]
pub struct Invocation {
    /// The spec file, unless it is the default one.
    pub file: Option<String>,
    pub agent: Option<String>,
    pub context: Option<String>,
    /// The user with which this operator reaches the hosts, if it is known.
    pub ssh_user: Option<String>,
    /// Whether a command that uses the CA needs `--offline-key`.
    pub needs_offline_key: bool,
}

impl Invocation {
    /// Completes only the user of `--ssh`.
    #[must_use]
    pub fn over_ssh(cluster: &str) -> Self {
        Self { ssh_user: ssh_user::known(cluster), ..Self::default() }
    }

    /// Adds the options that direct the command at the same cluster.
    #[must_use]
    pub fn complete(&self, command: &AdvisedCommand) -> AdvisedCommand {
        let mut words = command.arguments();
        let has_file = matches!(&words[..], [verb, file, ..]
            if ["apply", "adopt"].contains(&verb.as_str()) && !file.starts_with('-'));
        let file = self.file.as_ref().filter(|_| !has_file);
        let options = [
            ("--file", file),
            ("--agent", self.agent.as_ref()),
            ("--context", self.context.as_ref()),
        ];
        for (option, value) in options {
            add(&mut words, option, value.map(String::as_str));
        }
        self.with_credentials(&words.into())
    }

    /// Completes the commands that a message quotes in backticks. Other text is left as it is.
    #[must_use]
    pub fn complete_quoted(&self, message: &str) -> String {
        let complete = |part: &str| {
            let command = AdvisedCommand::parse(part)?;
            let completed = if command.changes_cluster() {
                self.complete(&command)
            } else {
                self.with_credentials(&command)
            };
            (completed != command).then(|| completed.to_string())
        };
        let parts = message.split('`').enumerate().map(|(at, part)| {
            (at > 0).then(|| complete(part)).flatten().unwrap_or_else(|| part.to_owned())
        });
        Vec::from_iter(parts).join("`")
    }

    fn with_credentials(&self, command: &AdvisedCommand) -> AdvisedCommand {
        let mut words = command.arguments();
        let at = words.windows(2).position(|pair| pair == ["--ssh", "root"]);
        if let Some((at, user)) = at.zip(self.ssh_user.as_ref()) {
            words[at + 1].clone_from(user);
        }
        let needs_key = self.needs_offline_key && command.uses_offline_key();
        add(&mut words, "--offline-key", needs_key.then_some("FILE"));
        words.into()
    }
}

/// Appends an option that has a value, unless the command has that option already.
fn add(words: &mut Vec<String>, option: &str, value: Option<&str>) {
    if let Some(value) = value.filter(|_| !words.iter().any(|it| it == option)) {
        words.extend([option, value].map(str::to_owned));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn invocation() -> Invocation {
        Invocation {
            file: Some("my prod.toml".to_owned()),
            agent: Some("h:1".to_owned()),
            ssh_user: Some("admin".to_owned()),
            ..Invocation::default()
        }
    }

    #[test]
    fn a_command_finds_the_same_cluster() {
        for (advised, printed) in [
            ("start", "start --file 'my prod.toml' --agent h:1"),
            ("apply --ssh root", "apply --ssh admin --file 'my prod.toml' --agent h:1"),
            ("apply '/a b.toml'", "apply '/a b.toml' --agent h:1"),
            ("status --agent i:1", "status --agent i:1 --file 'my prod.toml'"),
        ] {
            let command = AdvisedCommand::parse(&format!("etcd-manager {advised}")).unwrap();
            assert_eq!(
                invocation().complete(&command).to_string(),
                format!("etcd-manager {printed}")
            );
        }
    }

    #[test]
    fn only_quoted_commands_are_completed() {
        let invocation = Invocation { file: None, needs_offline_key: true, ..invocation() };
        let kept = " or `etcd-manager explain <x>`, not `ssh --ssh root` or --ssh root";
        assert_eq!(
            invocation
                .complete_quoted(&format!("`etcd-manager restore`, `etcd-manager token h`{kept}")),
            format!(
                "`etcd-manager restore --agent h:1 --offline-key FILE`, `etcd-manager token h --offline-key FILE`{kept}"
            )
        );
    }
}
