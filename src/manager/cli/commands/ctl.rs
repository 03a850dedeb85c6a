//! `ctl`: replaces this process with etcdctl, configured for the cluster. A command that changes
//! something is recorded in the audit log first.

use std::{
    collections::BTreeMap, ffi::OsString, os::unix::process::CommandExt, path::Path,
    process::Command,
};

use clap::Args;
use ops::{
    audit::{self, Audited},
    connect,
    environment::installed_etcdctl,
    outcome::{Failure, Outcome},
    reporter::Reporter,
};

use crate::{
    options::{AgentArgs, SpecOption, parsed::Parsed},
    ui::Session,
    variables::{PASSWORD_FILE, TLS_VARIABLES, etcdctl_variables, is_readable, set_identity},
};

/// The options of etcdctl that choose a user.
const LOGIN_OPTIONS: [&str; 4] = ["user", "password", "password-file", "auth-jwt-token"];
/// The options of etcdctl that take no value. The word after any other option may be a secret.
const SWITCHES: &str = "--debug --hex --insecure-discovery --insecure-skip-tls-verify \
    --insecure-transport --prefix --from-key --range --prev-kv --ignore-value --ignore-lease \
    --no-password --interactive -i --learner --physical --cluster";
/// The commands and subcommands that change nothing.
const READS: &str =
    "get watch endpoint version help completion options list status timetolive keep-alive";
/// The commands whose second word is a subcommand.
const GROUPS: &str = "alarm auth check downgrade lease member role snapshot user";
const API_VARIABLE: &str = "ETCDCTL_API";

#[derive(Debug, Args)]
pub(crate) struct Ctl {
    /// Use the credentials from `user add NAME` or `pki issue NAME --for client` instead of your own
    #[arg(long, value_name = "NAME")]
    client: Option<String>,
    #[command(flatten)]
    agent_options: Parsed<AgentArgs>,
    #[command(flatten)]
    spec: SpecOption,
    /// The command and options of etcdctl
    #[arg(value_name = "ARGS", trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<OsString>,
}

impl Ctl {
    /// Whether the arguments for etcdctl include `--option`.
    fn has(&self, option: &str) -> bool {
        let words = self.arguments.iter().filter_map(|word| word.to_str());
        let mut options =
            words.take_while(|word| *word != "--").filter_map(|it| it.strip_prefix("--"));
        options.any(|given| given.split('=').next() == Some(option))
    }
}

pub(crate) async fn run(ctl: &Ctl, session: &mut Session) -> Result<Outcome, Failure> {
    let environment = &*session.environment();
    let (spec, _) = connect::spec_or_applied(&ctl.spec.file, &ctl.agent_options).await?;
    let mut variables = etcdctl_variables(&spec, is_readable);
    let note = set_identity(
        &mut variables,
        &spec,
        ctl.client.as_deref(),
        &ctl.agent_options,
        environment,
    )?;
    let is_given = ctl.has("cert") || std::env::var_os(variable("cert")).is_some();
    let lacks_certificate =
        !is_given && variables.get(&variable("cert")).is_some_and(|it| !is_readable(Path::new(it)));
    if let Some(note) =
        note.filter(|_| session.is_verbose() || ctl.client.is_some() || lacks_certificate)
    {
        session.error(&note);
    }
    let has_login =
        LOGIN_OPTIONS.iter().any(|it| ctl.has(it) || std::env::var_os(variable(it)).is_some());
    let login = match &ctl.client {
        Some(user) => variables
            .get(&variable("cert"))
            .map(|it| (user, Path::new(it).with_file_name(PASSWORD_FILE))),
        None => spec.auth.as_ref().map(|auth| (&auth.user, auth.password_file.clone())),
    };
    // etcdctl reads the file, so that the password is in no process's arguments or environment.
    if let Some((user, file)) = login.filter(|(_, file)| !has_login && is_readable(file)) {
        variables.insert(variable("user"), user.clone());
        variables.insert(variable("password-file"), file.display().to_string());
    } else if !has_login
        && let Some(note) = crate::variables::password_note(&spec, ctl.client.as_deref())
    {
        session.error(&note);
    }
    if std::env::var_os(API_VARIABLE).is_some_and(|api| api == "2") {
        session.warning(
            "`ctl` ignores ETCDCTL_API=2, and does not see v2 keys. For those, run etcdctl directly (docs/etcd-node/etcdctl.md)",
        );
    }
    let program = installed_etcdctl(&environment.manager).unwrap_or_else(|| "etcdctl".into());
    // Only etcdctl 3.3 needs this variable, and 3.6 warns about it.
    if defaults_to_v3(&program) {
        variables.remove(API_VARIABLE);
    }
    if let Some(details) = change(&ctl.arguments) {
        let agent = Box::pin(audit::find_agent(&ctl.spec.file, &ctl.agent_options)).await;
        // No result follows, because etcdctl replaces this process.
        drop(Audited::start(agent, "ctl", details, session).await);
    }
    connect::multiplex::close_all();
    let error = command(&program, ctl, variables).exec();
    Err(Failure::failed(format!(
        "cannot run {}: {error}. Install the etcd-manager package, or put etcdctl in the PATH (docs/etcd-node/etcdctl.md)",
        program.display()
    )))
}

/// Describes a command that may change the cluster, without values and passwords. `None` for a read.
fn change(arguments: &[OsString]) -> Option<String> {
    let is_in = |list: &str, word: &str| list.split(' ').any(|it| it == word);
    let mut words = arguments.iter().map(|word| word.to_string_lossy().into_owned());
    let (mut operands, mut scope) = (Vec::new(), Vec::new());
    while let Some(word) = words.next() {
        match word.as_str() {
            "--" => operands.extend(words.by_ref()),
            "--help" | "-h" => return None,
            "--prefix" | "--from-key" | "--prefix=true" | "--from-key=true" => scope.push(word),
            option if option.starts_with('-') => {
                let has_value =
                    option.contains('=') || !option.starts_with("--") && option.len() > 2;
                if !has_value && !is_in(SWITCHES, option) {
                    words.next();
                }
            }
            _ => operands.push(word),
        }
    }
    let command = operands.first()?.clone();
    let verb = if is_in(GROUPS, &command) { operands.get(1)? } else { &command };
    if is_in(READS, verb) {
        return None;
    }
    let shown = match command.as_str() {
        "del" | "role" => 6,
        "put" | "compaction" | "move-leader" | "lock" | "elect" => 2,
        group if is_in(GROUPS, group) => 3,
        // An abbreviation, whose operands are unknown.
        _ => 1,
    };
    operands.truncate(shown);
    if command == "user" {
        // `user add NAME:PASSWORD`
        operands.iter_mut().for_each(|word| word.truncate(word.find(':').unwrap_or(word.len())));
    }
    Some([operands, scope].concat().join(" "))
}

/// API v2's commands have no `version`.
fn defaults_to_v3(program: &Path) -> bool {
    let path = format!("PATH={}", std::env::var_os("PATH").unwrap_or_default().display());
    let words = [path, program.display().to_string(), "version".to_owned()];
    supervise::child::tool(Path::new("/usr/bin/env"), &words).is_ok()
}

fn variable(option: &str) -> String {
    format!("ETCDCTL_{}", option.to_uppercase().replace('-', "_"))
}

#[expect(clippy::disallowed_methods, reason = "it replaces this process, and starts no child")]
fn command(program: &Path, ctl: &Ctl, variables: BTreeMap<String, String>) -> Command {
    let mut command = Command::new(program);
    // These may have been exported for another cluster.
    for name in TLS_VARIABLES.into_iter().chain(["ETCDCTL_DISCOVERY_SRV", API_VARIABLE]) {
        command.env_remove(name);
    }
    command.args(&ctl.arguments).envs(variables);
    // etcdctl refuses an option whose variable is also set.
    for option in ["endpoints", "cacert", "cert", "key"].into_iter().filter(|it| ctl.has(it)) {
        command.env_remove(variable(option));
    }
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_is_recorded_without_its_secrets() {
        for (line, recorded) in [
            ("del --prefix /app/", Some("del /app/ --prefix")),
            ("--user root:HUSH -w json del a b", Some("del a b")),
            ("-wjson put --ignore-lease key HUSH", Some("put key")),
            ("put --lease 7 -- list HUSH", Some("put list")),
            ("pu key HUSH", Some("pu")),
            ("user add ann:HUSH", Some("user add ann")),
            ("user add --new-user-password HUSH ann", Some("user add ann")),
            ("--password get auth disable", Some("auth disable")),
            ("get del --prefix", None),
            ("member list", None),
            ("del --help", None),
        ] {
            let arguments = Vec::from_iter(line.split(' ').map(OsString::from));
            assert_eq!(change(&arguments).as_deref(), recorded, "{line}");
        }
    }
}
