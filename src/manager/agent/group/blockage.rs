//! Detects that the agent's main thread is blocked, for example on a hung data disk. Raft continues on
//! other threads, so such an agent would otherwise stay the leader, and accept calls that never end.

use control::{Control, Leadership};
use tokio::{
    runtime::Handle,
    sync::watch,
    time::{Duration, sleep},
};

/// The answer of a blocked agent to every call.
pub const BLOCKED: &str =
    "the agent runs but is blocked, probably by a hung mount or a failing disk";

const TICK: Duration = Duration::from_secs(1);
/// Ticks are counted instead of time, because the whole process may have been frozen.
const TICKS_MAX: usize = 10;

/// Runs on the transport thread. While `main` is blocked, it publishes that and gives up leadership.
pub(crate) async fn watch_main(
    main: Handle,
    control: Control,
    blocked: watch::Sender<bool>,
    pause: impl Fn(Duration) -> Duration,
) {
    loop {
        let (probe, mut ticks) = (main.spawn(async {}), 0);
        sleep(pause(TICK)).await;
        while !probe.is_finished() {
            ticks += 1;
            if ticks >= TICKS_MAX {
                if !blocked.send_replace(true) {
                    tracing::error!("{BLOCKED}");
                }
                // A transfer needs a few ticks, and the chosen voter may be down.
                if ticks % 3 == TICKS_MAX % 3 {
                    hand_over(&control, ticks / 3);
                }
            }
            sleep(TICK).await;
        }
        blocked.send_if_modified(std::mem::take);
    }
}

fn hand_over(control: &Control, attempt: usize) {
    let (Leadership::Own(_), Some((own, _))) = (control.leadership(), control.membership()) else {
        return;
    };
    let state = control.state();
    if let Some(next) = state.group.voters.iter().filter(|it| **it != own).cycle().nth(attempt) {
        control.hand_over(*next);
    }
}
