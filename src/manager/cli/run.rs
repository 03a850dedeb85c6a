//! Parses the command line and dispatches to the command's module.

use std::ffi::OsString;

use clap::{ArgMatches, FromArgMatches};
use host::problem::capitalised;
use ops::{
    audit::{Audited, exit_status},
    connect,
    environment::Environment,
    outcome::{self, Failure, Outcome},
    reporter::Reporter,
};
use supervise::shim::{self, ShimArguments};

use crate::{
    arguments::{Arguments, command, suggestions},
    commands::{
        Command, dispatch, pki,
        status::{self, PluginOutput},
    },
    local_audit,
    options::{endpoints, offline_key, selection, sudo_password},
    ui::{Session, Ui, UiOptions, text::invocation_for},
};

/// Runs one command; returns its exit code (docs/commands/exit-codes.md).
// Not generic: the whole manager would then be compiled in the calling crate, at its optimisation level.
pub fn run(arguments: &[OsString], environment: &Environment) -> u8 {
    if arguments.get(1).is_some_and(|first| first == "shim") {
        return run_shim(arguments, environment);
    }
    if arguments.len() == 2 && arguments[1] == "probe" {
        return crate::commands::probe::run(environment);
    }
    if let Some(option) = option_with_private_key(arguments) {
        Ui::new().error(&format!("{option} takes the path of a file, but got a private key\nSave the key to a file with mode 0600, and remove it from your shell's history"));
        return outcome::USAGE;
    }
    let matches = endpoints::adapt(command(), arguments).try_get_matches_from(arguments);
    let parse = |matches| Ok((Arguments::from_arg_matches(&matches)?, matches));
    let (parsed, matches) = match matches.and_then(parse) {
        Ok(parsed) => parsed,
        Err(error) => {
            if let Some(output) = PluginOutput::of_usage_error(arguments, &error) {
                return print_plugin_output(&output);
            }
            let error = suggestions::correct(error);
            drop(error.print());
            return if error.use_stderr() { outcome::USAGE } else { outcome::OK };
        }
    };
    let options = UiOptions { is_verbose: parsed.verbose, assumes_yes: parsed.yes };
    let ui = Ui::with_options(options, environment.manual.clone());
    let session = &mut Session::new(environment.clone(), ui);
    let selected = selection::check_selection(&command(), &matches);
    // A monitoring plugin has its own exit statuses, and prints nothing but its result.
    if let Command::Status(options) = &parsed.command
        && options.check
    {
        let checked = selected.and_then(|()| status::check(options, environment));
        connect::multiplex::close_all();
        return print_plugin_output(&checked.unwrap_or_else(|it| PluginOutput::unknown(&it.text)));
    }
    if let Err(failure) = selected {
        session.error(&failure.text);
        return failure.code;
    }
    connect::on_removed_host(|note| Ui::new().error(note));
    if !matches!(parsed.command, Command::Agent(_) | Command::Pki(_) | Command::Rescue(_))
        && !endpoints::is_selected(&matches)
    {
        pki::operator::refresh(session);
    }
    let runtime = tokio::runtime::Builder::new_current_thread()
        .thread_name(agent::BLOCKING_THREAD)
        .enable_all()
        .build();
    let done = match runtime {
        Ok(runtime) => {
            let done = runtime.block_on(audited(parsed.command, &matches, session));
            // Do not wait for background threads such as file watchers.
            runtime.shutdown_background();
            done
        }
        Err(error) => Err(Failure::failed(format!("cannot start the async runtime: {error}"))),
    };
    connect::multiplex::close_all();
    if let Err(failure) = &done {
        print_failure(failure, &matches, session);
    }
    session.offer_cited_page();
    exit_status(&done)
}

fn print_failure(failure: &Failure, matches: &ArgMatches, ui: &mut Ui) {
    ui.error(&failure.text);
    let Some(remedy) = &failure.remedy else { return };
    let (file, agent_options) = selection::selected(matches);
    let invocation = invocation_for(&file, &agent_options);
    let command = remedy.command.iter().map(|it| format!(":\n  {}", invocation.complete(it)));
    let text = capitalised(&invocation.complete_quoted(&remedy.text));
    ui.error(&format!("{text}{}", String::from_iter(command)));
}

/// Finds a private key in place of its file's path, before an error or the audit log can quote it.
fn option_with_private_key(arguments: &[OsString]) -> Option<&'static str> {
    ["--key-file", "--offline-key"].into_iter().find(|option| {
        let words = arguments.iter().map(|it| it.to_string_lossy());
        let mut rest = words.skip_while(|it| !it.starts_with(*option));
        rest.any(|it| it.contains("AGE-SECRET-KEY-"))
    })
}

fn print_plugin_output(output: &PluginOutput) -> u8 {
    Ui::new().line(&output.line);
    output.code
}

/// Runs a command, and records it on this machine if it works without an agent.
async fn audited(
    command: Command,
    matches: &ArgMatches,
    session: &mut Session,
) -> Result<Outcome, Failure> {
    sudo_password::select(matches, session.can_ask())?;
    offline_key::ignore_secrets(matches);
    Box::pin(offline_key::provide(matches, session)).await?;
    let audited = match local_audit::describe(matches) {
        Some((name, details)) => Some(Audited::start(None, name, details, session).await),
        None => None,
    };
    let result = Box::pin(dispatch(command, session)).await;
    if let Some(audited) = audited {
        audited.end(exit_status(&result), "", session).await;
    }
    result
}

/// Runs a shim without clap or Tokio, to keep its memory use small.
fn run_shim(arguments: &[OsString], environment: &Environment) -> u8 {
    let mut ui = Ui::new();
    let Some(dir) = arguments.get(2) else {
        ui.error("shim: missing directory argument");
        return outcome::USAGE;
    };
    let adopt = arguments.get(3).is_some_and(|word| word == "--adopt");
    let config = ShimArguments { dir: dir.into(), adopt };
    match shim::run(config, &*environment.disk, &*environment.clock) {
        Ok(()) => outcome::OK,
        Err(error) => {
            ui.error(&format!("shim {}: {error:#}", dir.to_string_lossy()));
            outcome::FAILED
        }
    }
}
