//! Parses the command line and dispatches to the command's module.

use std::ffi::OsString;

use clap::FromArgMatches;
use supervise::shim::{self, ShimArguments};
use wire::agentpb::PauseRequest;

use crate::{
    adopt, agent_check, apply, archives,
    arguments::{Arguments, Command, command},
    backups, connect, context, control, defrag, destroy, events, explain, logs, members,
    options::Environment,
    outcome::{self, Failure, Outcome},
    pki, recover, requests, restore, run_agent,
    screen::Screen,
    status, variables,
};

/// Runs one command; returns its exit code (docs/exit-codes.md).
pub fn run(arguments: impl IntoIterator<Item = OsString>, environment: &Environment) -> u8 {
    let arguments: Vec<OsString> = arguments.into_iter().collect();
    if arguments.get(1).is_some_and(|first| first == "shim") {
        return run_shim(&arguments, environment);
    }
    if arguments.len() == 2 && arguments[1] == "probe" {
        return crate::ssh::probe::run(environment);
    }
    let matches = command().try_get_matches_from(arguments);
    let parse = |matches| Ok((Arguments::from_arg_matches(&matches)?, matches));
    let (parsed, matches) = match matches.and_then(parse) {
        Ok(parsed) => parsed,
        Err(error) => {
            drop(error.print());
            return if error.use_stderr() { outcome::USAGE } else { outcome::OK };
        }
    };
    let mut screen = Screen::new();
    screen.is_verbose = parsed.verbose;
    if let Err(failure) = connect::check_selection(&command(), &matches) {
        screen.error(&failure.text);
        return failure.code;
    }
    screen.assumes_yes = parsed.yes;
    if !matches!(parsed.command, Command::Agent(_) | Command::Pki(_)) {
        pki::operator::refresh(environment, &mut screen);
    }
    let runtime = tokio::runtime::Builder::new_current_thread()
        .thread_name(agent::BLOCKING_THREAD)
        .enable_all()
        .build();
    let done = match runtime {
        Ok(runtime) => {
            let done = runtime.block_on(dispatch(parsed.command, environment, &mut screen));
            // Do not wait for background threads such as file watchers.
            runtime.shutdown_background();
            done
        }
        Err(error) => Err(Failure::failed(format!("cannot start the async runtime: {error}"))),
    };
    match done {
        Ok(outcome) => outcome.code(),
        Err(failure) => {
            screen.error(&failure.text);
            failure.code
        }
    }
}

/// Runs a shim without clap or Tokio, to keep its memory use small.
fn run_shim(arguments: &[OsString], environment: &Environment) -> u8 {
    let mut screen = Screen::new();
    let Some(dir) = arguments.get(2) else {
        screen.error("shim: missing directory argument");
        return outcome::USAGE;
    };
    let adopt = arguments.get(3).is_some_and(|word| word == "--adopt");
    let order = ShimArguments { dir: dir.into(), adopt };
    match shim::run(order, &*environment.disk, &*environment.clock) {
        Ok(()) => outcome::OK,
        Err(error) => {
            screen.error(&format!("shim {}: {error:#}", dir.to_string_lossy()));
            outcome::FAILED
        }
    }
}

async fn dispatch(
    command: Command,
    environment: &Environment,
    screen: &mut Screen,
) -> Result<Outcome, Failure> {
    match command {
        Command::Apply(apply) => apply::apply(&apply, environment, screen).await,
        Command::Init(init) => crate::init::init(&init, environment, screen),
        Command::Join(join) => Box::pin(crate::join::join(&join, environment, screen)).await,
        Command::Token(token) => {
            Box::pin(crate::enrol::tokens::token(&token, environment, screen)).await
        }
        Command::Adopt(arguments) => adopt::adopt(&arguments, environment, screen).await,
        Command::Migrate(it) => Box::pin(crate::migrate::migrate(&it, environment, screen)).await,
        Command::MigrateV2(it) => crate::migrate_v2::run(&it, environment, screen).await,
        Command::Plan(plan) => apply::plan(&plan, environment, screen).await,
        Command::Context(arguments) => context::command::run(&arguments, screen).await,
        Command::Check(check) if agent_check::is_agent_file(&check.spec.file()) => {
            agent_check::check(&check.spec.file(), environment, screen)
        }
        Command::Check(check) => requests::check(&check.spec.file(), screen),
        Command::Explain(arguments) => explain::explain(&arguments, screen),
        Command::Spec(spec) => requests::spec(&spec, screen).await,
        Command::Status(status) => status::status(&status, environment, screen).await,
        Command::Top(top) => Box::pin(crate::top::top(&top, environment, screen)).await,
        Command::Dashboard(it) => {
            Box::pin(crate::dashboard::dashboard(&it, environment, screen)).await
        }
        Command::Doctor(doctor) => crate::doctor::doctor(&doctor, environment, screen).await,
        Command::SupportBundle(bundle) => {
            crate::support::bundle(&bundle, environment, screen).await
        }
        Command::Env(env) => variables::environment(&env, environment, screen).await,
        Command::Flags(flags) => variables::flags(&flags, environment, screen).await,
        Command::Logs(logs) => logs::logs(&logs, screen).await,
        Command::Restart(restart) => requests::restart(&restart, environment, screen).await,
        Command::Stop(stop) => requests::stop(&stop, environment, screen).await,
        Command::Start(start) => requests::start(&start, environment, screen).await,
        Command::Pause(pause) => {
            let (resume, reason) = (false, pause.reason.clone());
            let request = PauseRequest { resume, reason, timeout_ms: 0 };
            requests::pause(request, &pause.request, environment, screen).await
        }
        Command::Resume(resume) => {
            let request = PauseRequest { resume: true, ..PauseRequest::default() };
            requests::pause(request, &resume.request, environment, screen).await
        }
        Command::Events(arguments) => events::events(&arguments, environment, screen).await,
        Command::Endpoints(arguments) => {
            variables::endpoints(&arguments, environment, screen).await
        }
        Command::Ctl(ctl) => variables::etcdctl::run(&ctl, environment, screen).await,
        Command::Destroy(arguments) => destroy::destroy(&arguments, environment, screen).await,
        Command::Recover(arguments) => recover::recover(&arguments, environment, screen).await,
        Command::Control(arguments) => control::control(&arguments, screen).await,
        Command::Report(arguments) => recover::report(&arguments, screen).await,
        Command::Backup(arguments) => backups::backup(&arguments, environment, screen).await,
        Command::Restore(arguments) => restore::restore(&arguments, environment, screen).await,
        Command::Defrag(arguments) => defrag::defrag(&arguments, screen).await,
        Command::Archives(arguments) => archives::archives(&arguments, environment, screen).await,
        Command::Member(member) => Box::pin(members::run(member, environment, screen)).await,
        Command::Edit(edit) => Box::pin(crate::edit::edit(&edit, environment, screen)).await,
        Command::Leader(leader) => crate::leader::run(&leader, screen).await,
        Command::Version(version) => crate::version::version(&version, screen).await,
        Command::Pki(pki) => pki::run(&pki, environment, screen).await,
        Command::Agent(agent) if agent.instead.check => {
            run_agent::check(&agent, environment, screen)
        }
        Command::Agent(agent) => run_agent::run(&agent, environment).await,
    }
}
