//! Starts an agent in the background, and waits for an agent to exit.

use std::{
    ffi::OsStr,
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use agent::SOCKET;
use supervise::{child, dirs::make_private, process::ProcessId};
use tonic::transport::Channel;
use wire::agentpb::agent_client::AgentClient;

use super::dial::on_socket;
use crate::{
    environment::Environment,
    outcome::{Failure, NO_AGENT, TAKEN},
};

/// How long a new agent may take to answer.
const START_MAX: Duration = Duration::from_secs(30);
const START_PAUSE: Duration = Duration::from_millis(5);
const TAKEN_PAUSE: Duration = Duration::from_millis(100);

pub(super) async fn start(
    state_dir: &Path,
    environment: &Environment,
    pid_file: Option<&str>,
) -> Result<AgentClient<Channel>, Failure> {
    let failed = |text: String| Failure::new(NO_AGENT, text);
    make_private(&*environment.disk, state_dir)
        .map_err(|error| failed(format!("cannot create {}: {error}", state_dir.display())))?;
    let log: PathBuf = state_dir.join("agent.log");
    let mut arguments: Vec<&OsStr> = vec![
        "agent".as_ref(),
        "--state-dir".as_ref(),
        state_dir.as_os_str(),
        "--log-file".as_ref(),
        log.as_os_str(),
    ];
    arguments.extend(pid_file.iter().flat_map(|file| ["--pid-file", file].map(OsStr::new)));
    let errors = state_dir.join("agent.err");
    let spawn = || {
        child::spawn_manager(&environment.manager, &arguments, &errors)
            .map_err(|error| failed(error.to_string()))
    };
    let mut child = spawn()?;
    let started = environment.clock.now();
    loop {
        if let Some(link) = on_socket(state_dir.join(SOCKET)).await {
            return Ok(link.agent);
        }
        let ended = child.try_wait().map_err(|error| failed(error.to_string()))?;
        match ended.map(|status| status.code().and_then(|code| u8::try_from(code).ok())) {
            None => {}
            // A concurrent command started an agent first, or the previous agent is still exiting.
            Some(Some(TAKEN)) => {
                tokio::time::sleep(TAKEN_PAUSE).await;
                child = spawn()?;
            }
            Some(code) => {
                let message = last_lines(&log, &errors);
                let text = format!("the agent exited during startup: {message}");
                return Err(Failure::new(code.unwrap_or(NO_AGENT), text));
            }
        }
        if environment.clock.now().saturating_duration_since(started) > START_MAX {
            let text = format!("the agent was started but does not answer; see {}", log.display());
            return Err(failed(text));
        }
        tokio::time::sleep(START_PAUSE).await;
    }
}

/// Waits for an agent to exit after a shutdown request.
pub async fn await_gone(pid: i32) -> Result<(), Failure> {
    let Ok(agent) = ProcessId::of(pid) else { return Ok(()) };
    let gone = async {
        while agent.is_alive().unwrap_or(false) {
            tokio::time::sleep(START_PAUSE).await;
        }
    };
    let late = || Failure::failed("the nodes are stopped, but the agent has not exited");
    tokio::time::timeout(START_MAX, gone).await.map_err(|_elapsed| late())
}

/// The last lines of the agent's standard error, or else of its log.
fn last_lines(log: &Path, err: &Path) -> String {
    let read = |path: &Path| fs::read_to_string(path).unwrap_or_default();
    let errors = read(err);
    let text = if errors.trim().is_empty() { read(log) } else { errors };
    let lines: Vec<&str> = text.lines().rev().take(3).collect();
    lines.into_iter().rev().collect::<Vec<_>>().join("\n")
}
