//! `probe`: an internal command that checks a host for `--ssh`. It answers one JSON request per line.

use std::{io, time::Duration};

use ops::{
    environment::Environment,
    outcome::{FAILED, OK},
    provision::ssh::probe::{PREFIX, ProbeRequest, answer},
    reporter::Reporter,
};
use tokio::{task::spawn_blocking, time::timeout};

use crate::ui::Ui;

/// How long the probe waits for a request while the other hosts are being prepared.
const IDLE_MAX: Duration = Duration::from_secs(3600);

/// How long the probe holds ports without a request, in case its connection was lost.
const LISTEN_MAX: Duration = Duration::from_secs(40);

/// Runs the probe until its input ends, and returns the exit status.
pub(crate) fn run(environment: &Environment) -> u8 {
    let mut ui = Ui::new();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let served = runtime.and_then(|runtime| {
        let served = runtime.block_on(serve(environment, &mut ui));
        // Do not wait for the thread that reads standard input.
        runtime.shutdown_background();
        served
    });
    let Err(error) = served else { return OK };
    ui.error(&format!("probe: {error}"));
    FAILED
}

async fn serve(environment: &Environment, ui: &mut Ui) -> io::Result<()> {
    let (mut listeners, mut request) = (Vec::new(), ProbeRequest::default());
    loop {
        let answer = answer(&request, &mut listeners, environment).await;
        let json = serde_json::to_string(&answer)?;
        ui.line(&format!("\n{PREFIX}{json}"));
        let limit = if listeners.is_empty() { IDLE_MAX } else { LISTEN_MAX };
        let line = timeout(limit, spawn_blocking(|| io::stdin().lines().next())).await;
        let Ok(Ok(Some(line))) = line else { return Ok(()) };
        request = serde_json::from_str(&line?)?;
    }
}
