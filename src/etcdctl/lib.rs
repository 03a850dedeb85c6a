//! `etcdctl`: the command-line client for any etcd cluster, with the commands, output and exit
//! statuses of upstream's 3.7. docs/etcd-node/etcdctl.md lists the differences.
//!
//! [`run`] parses the arguments (`commands`), and runs one command on a single-threaded runtime.
//! A command gets a `Client` from its `Context`, sends requests (`rpc`), and hands the response to
//! a `Printer`, which knows the five output formats. Each command's module has its flags and its
//! output. Offline commands that need a data directory run `etcd-node`. `v2` has the commands of
//! `ETCDCTL_API=2`.

mod auth;
mod check;
mod commands;
mod connection;
mod console;
mod context;
mod dial;
mod endpoint;
mod failure;
mod go;
mod http;
mod kv;
mod lease;
mod lock;
mod maintenance;
mod member;
mod mirror;
mod offline;
mod output;
mod parse;
mod rpc;
mod snapshot;
mod txn;
mod v2;
mod watch;
mod watcher;

use std::ffi::OsString;

use self::failure::Failure;
pub use self::{commands::command, context::Environment};

/// Runs one command and returns its exit status. `arguments` starts with the program's name.
#[must_use]
pub fn run(arguments: &[OsString], environment: &Environment) -> u8 {
    match try_run(arguments, environment) {
        Ok(()) => 0,
        Err(failure) => {
            if !failure.text.is_empty() {
                console::warn(format_args!("Error: {}", failure.text));
            }
            failure.status
        }
    }
}

fn try_run(arguments: &[OsString], environment: &Environment) -> Result<(), Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Failure::failed(format!("cannot start: {error}")))?;
    let result = match environment.variable("ETCDCTL_API").as_deref() {
        None | Some("3") => runtime
            .block_on(Box::pin(commands::run(arguments, environment)))
            .map_err(|it| with_api_hint(it, arguments, commands::grammar(), &v2::grammar(), 2)),
        Some("2") => runtime
            .block_on(Box::pin(v2::run(arguments, environment)))
            .map_err(|it| with_api_hint(it, arguments, v2::grammar(), &commands::grammar(), 3)),
        Some(other) => {
            Err(Failure::failed(format!("ETCDCTL_API is {other:?}, but must be 2 or 3")))
        }
    };
    // A name lookup or a read of standard input may still be blocked.
    runtime.shutdown_background();
    result
}

/// Explains a command that only the `other` grammar, that of `api`, has. The default of etcdctl 3.3
/// was API v2, so its scripts do not set the variable.
fn with_api_hint(
    failure: Failure,
    arguments: &[OsString],
    own: clap::Command,
    other: &clap::Command,
    api: u8,
) -> Failure {
    if api == 2
        && let Some(verb) = parse::member_verb_of_v2(arguments, own.clone())
    {
        let text = format!(
            "in API v3, `member {verb}` takes the URL as `--peer-urls=URL`. Pass that flag, or run `ETCDCTL_API=2 etcdctl member {verb} ...`"
        );
        return Failure::new(failure.status, text);
    }
    let Some(name) = parse::command_of_other(arguments, own, other) else { return failure };
    let text = format!(
        "`{name}` is a command of API v{api}. Run `ETCDCTL_API={api} etcdctl {name} ...`. The two APIs have separate keys"
    );
    Failure::new(failure.status, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_url_in_the_position_of_api_v2_is_recognized() {
        for (line, verb) in [
            ("etcdctl --endpoints h:1 member add n2 http://h:2380", Some("add")),
            ("etcdctl member update 1f http://h:2380", Some("update")),
            ("etcdctl member add n2 --peer-urls http://h:2380", None),
            ("etcdctl member add n2 n3", None),
            ("etcdctl member remove 1f http://h:2380", None),
        ] {
            let arguments: Vec<OsString> = line.split(' ').map(OsString::from).collect();
            assert_eq!(parse::member_verb_of_v2(&arguments, commands::grammar()), verb, "{line}");
        }
    }

    #[test]
    fn a_command_of_the_other_api_is_recognized() {
        let find = |line: &str, own: fn() -> clap::Command, other: fn() -> clap::Command| {
            let arguments: Vec<OsString> = line.split(' ').map(OsString::from).collect();
            parse::command_of_other(&arguments, own(), &other())
        };
        let in_v3 = |line| find(line, commands::grammar, v2::grammar);
        assert_eq!(in_v3("etcdctl --endpoints h:1 ls /").as_deref(), Some("ls"));
        assert_eq!(in_v3("etcdctl cluster-health").as_deref(), Some("cluster-health"));
        for line in ["etcdctl get k", "etcdctl member ls", "etcdctl nonsense"] {
            assert_eq!(in_v3(line), None, "{line}");
        }
        assert_eq!(find("etcdctl put k v", v2::grammar, commands::grammar).as_deref(), Some("put"));
    }
}
