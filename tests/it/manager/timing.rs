//! When the steps of an `apply` may start: maintenance windows, deadlines and concurrent applies.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};

use crate::harness::{
    manager::{Managed, pids},
    phrases, wait,
};

fn flags(count: u32) -> String {
    format!("[defaults.flags]\nsnapshot-count = {count}\n")
}

/// A one-minute window that opens in twelve hours.
#[expect(clippy::disallowed_methods, reason = "system tests use real time")]
fn far_window() -> Result<String> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs() / 60;
    let opens = (now + 12 * 60) % (24 * 60);
    let closes = (opens + 1) % (24 * 60);
    let time = |minute: u64| format!("{:02}:{:02}", minute / 60, minute % 60);
    Ok(format!("[maintenance]\nwindows = [\"daily {}-{} UTC\"]\n", time(opens), time(closes)))
}

#[test]
fn rolling_restart_waits_for_its_window_but_starts_do_not() -> Result<()> {
    let managed = Managed::new(3, &far_window()?)?;
    // First starts are not disruptive.
    managed.ended(&["apply"], 0)?;
    let before = pids(&managed.status()?)?;
    managed.write_spec(&(far_window()? + &flags(5000)))?;
    let plan = managed.ended(&["plan"], 0)?;
    ensure!(plan.contains(phrases::change::WAITS_FOR_WINDOW), "{plan}");
    let output = managed.ended(&["apply"], 6)?;
    ensure!(output.contains(phrases::change::WINDOW_OPENS), "{output}");
    let status = managed.status()?;
    assert_eq!(status["last"]["outcome"], "postponed", "{status}");
    ensure!(status["notes"].to_string().contains(phrases::change::WINDOW), "{status}");
    assert_eq!(pids(&status)?, before);
    // Explicit stops and starts ignore the window.
    managed.ended(&["stop", "n1"], 0)?;
    managed.ended(&["start", "n1"], 0)?;
    let after = pids(&managed.status()?)?;
    ensure!(after[0] != before[0] && after[1..] == before[1..], "{after:?}");
    managed.ended(&["apply", "--now"], 0)?;
    let status = managed.status()?;
    assert_eq!(status["converged"], true, "{status}");
    let last = pids(&status)?;
    ensure!(last[1] != before[1] && last[2] != before[2], "{last:?}");
    Ok(())
}

/// A two-minute window that opens at the first full minute at least ten seconds away. Returns that
/// time and the spec section.
#[expect(clippy::disallowed_methods, reason = "system tests use real time")]
fn near_window() -> Result<(SystemTime, String)> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    let opens = (now + 10) / 60 + 1;
    let time = |minute: u64| format!("{:02}:{:02}", minute / 60 % 24, minute % 60);
    let (from, to) = (time(opens), time(opens + 2));
    let window = format!("[maintenance]\nwindows = [\"daily {from}-{to} UTC\"]\n");
    Ok((UNIX_EPOCH + Duration::from_secs(opens * 60), window))
}

/// One `apply` waits for the window, and the other times out before it opens.
#[test]
#[expect(clippy::disallowed_methods, reason = "system tests use real time")]
fn postponed_steps_run_when_the_window_opens() -> Result<()> {
    let (patient, brief) = (Managed::new(1, "")?, Managed::new(1, "")?);
    for managed in [&patient, &brief] {
        managed.ended(&["apply"], 0)?;
    }
    let before = [pids(&patient.status()?)?, pids(&brief.status()?)?];
    let (opens, window) = near_window()?;
    for managed in [&patient, &brief] {
        managed.write_spec(&(window.clone() + &flags(5000)))?;
    }
    std::thread::scope(|scope| -> Result<()> {
        let waits = scope.spawn(|| patient.ended(&["apply"], 0));
        brief.ended(&["apply", "--timeout", "5s"], 6)?;
        let status = brief.status()?;
        assert_eq!(status["last"]["outcome"], "postponed", "{status}");
        ensure!(SystemTime::now() >= opens || pids(&status)? == before[1], "it was restarted");
        wait::until_blocking(
            Duration::from_secs(100),
            "the cluster continues automatically",
            || {
                let status = brief.status().map_err(|error| error.to_string())?;
                let is_done = status["converged"] == true && status["last"]["outcome"] == "reached";
                if is_done { Ok(()) } else { Err(status["last"].to_string()) }
            },
        )?;
        ensure!(SystemTime::now() >= opens, "before the window");
        let output = waits.join().ok().context("the thread of the apply that waits")??;
        ensure!(SystemTime::now() >= opens && output.contains(phrases::change::WAITS), "{output}");
        Ok(())
    })?;
    let after = [pids(&patient.status()?)?, pids(&brief.status()?)?];
    ensure!(before[0] != after[0] && before[1] != after[1], "{before:?} {after:?}");
    Ok(())
}

#[test]
fn apply_starts_no_step_after_its_deadline() -> Result<()> {
    let managed = Managed::new(3, "")?;
    managed.ended(&["apply"], 0)?;
    let before = pids(&managed.status()?)?;
    managed.write_spec(&flags(5000))?;
    let output = managed.ended(&["apply", "--deadline", "1ms"], 6)?;
    ensure!(output.contains(phrases::change::DEADLINE_PASSED) && output.contains("n1"), "{output}");
    assert_eq!(pids(&managed.status()?)?, before);
    // The spec can set the deadline too, and the option overrides it.
    managed.write_spec(&format!("[apply]\ndeadline = \"1ms\"\n{}", flags(5000)))?;
    managed.ended(&["apply"], 6)?;
    managed.ended(&["apply", "--deadline", "5m"], 0)?;
    ensure!(pids(&managed.status()?)?.iter().all(|pid| !before.contains(pid)));
    Ok(())
}

#[test]
fn first_of_two_concurrent_applies_reports_being_superseded() -> Result<()> {
    let managed = Managed::new(3, "")?;
    managed.ended(&["apply"], 0)?;
    managed.write_spec(&flags(5000))?;
    let (first, second) = std::thread::scope(|scope| -> Result<_> {
        let first = scope.spawn(|| managed.run(&["apply"]));
        wait::until_blocking(Duration::from_secs(20), "the first apply is under way", || {
            let status = managed.status().map_err(|error| error.to_string())?;
            let is_in_progress = status["spec_revision"] == 2 && status["goal"] == "converge";
            if is_in_progress { Ok(()) } else { Err(status.to_string()) }
        })?;
        managed.write_spec(&flags(6000))?;
        let second = managed.run(&["apply", "--expect", "2"])?;
        let first = first.join().ok().context("the first apply's thread")??;
        Ok((first, second))
    })?;
    assert_eq!(second.code, 0, "{second:?}");
    assert_eq!(first.code, 6, "{first:?}");
    ensure!(
        first.err.contains(phrases::change::SUPERSEDED) && first.err.contains("revision 3"),
        "{first:?}"
    );
    for pid in pids(&managed.status()?)? {
        let environment = std::fs::read(format!("/proc/{pid}/environ"))?;
        let environment = String::from_utf8_lossy(&environment).into_owned();
        ensure!(environment.contains("ETCD_SNAPSHOT_COUNT=6000"), "{environment}");
    }
    managed.write_spec(&flags(7000))?;
    let late = managed.run(&["apply", "--expect", "2"])?;
    ensure!(late.code == 5 && late.err.contains("revision 3"), "{late:?}");
    Ok(())
}
