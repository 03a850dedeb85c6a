//! `doctor --log`: names the cause in the log of an etcd.

use std::{
    fs::File,
    io::{self, BufRead, BufReader},
    path::Path,
};

use agent::doctor::{Check, Finding};
use base::layout::printable;
use flate2::bufread::MultiGzDecoder;
use host::problem::{Problem, ProblemCode};
use supervise::last_run::{Log, Quote, Run, Stage};

use super::cure::describe;
use crate::{
    doctor::{Diagnosis, LogCause},
    outcome::{Failure, USAGE},
};

const GZIP: [u8; 2] = [0x1f, 0x8b];
const WHOLE_LOG: &str = "pass the log from etcd's last start on, as `journalctl -u etcd --no-pager` prints it, or run `sudo etcd-manager doctor` on its host";

/// The file `-` stands for `input`. Blocks.
pub fn diagnose(file: &Path, input: impl BufRead) -> Result<Diagnosis, Failure> {
    let log = if file == Path::new("-") { read(input) } else { read_file(file) };
    let log = log.map_err(|error| {
        Failure::new(USAGE, format!("cannot read the log {}: {error}", file.display()))
    })?;
    Ok(evaluate(&log, false))
}

pub(super) fn read_file(file: &Path) -> io::Result<Log> {
    read(BufReader::new(File::open(file)?))
}

fn read(mut input: impl BufRead) -> io::Result<Log> {
    if input.fill_buf()?.starts_with(&GZIP) {
        return Log::read(BufReader::new(MultiGzDecoder::new(input)));
    }
    Log::read(input)
}

/// If the member `serves` now, nothing in its log is a problem. Pure.
pub(super) fn evaluate(log: &Log, serves: bool) -> Diagnosis {
    let (mut findings, mut problems, mut notes) = (Vec::new(), Vec::new(), Vec::new());
    let run = &log.last;
    let found = cause(run);
    match found.clone() {
        Some((text, cure, true)) if !serves => {
            problems.push(Problem::of_cluster(ProblemCode::MemberFailed, &text).advising(&cure));
            findings.push(Finding::problem(Check::Log, text, cure));
        }
        found => {
            let is_open = run.stage == Stage::Unknown && run.stop.is_none() && !serves;
            let when = if is_open { "probable cause: " } else { "an error that may have ended: " };
            notes.extend(found.map(|(text, cure, _)| note(when, &text, cure)));
            findings.push(match (&run.stop, run.stage) {
                _ if serves => Finding::passed(Check::Log, "the member serves"),
                (Some(stop), _) => Finding::warning(
                    Check::Log,
                    format!("etcd was told to stop{}", evidence(stop)),
                    "start it. If nobody has stopped it, look for a start timeout of its unit, a failing liveness probe, or a container runtime whose cgroup driver differs from the kubelet's",
                ),
                (None, Stage::Serving) => {
                    Finding::passed(Check::Log, "the last run has served, and the log shows no end")
                }
                _ if !notes.is_empty() => Finding::not_checked(
                    Check::Log,
                    "the log has the error in the note below, but does not show whether the member serves",
                    WHOLE_LOG,
                ),
                _ => Finding::not_checked(Check::Log, "no certain cause was recognised in the last run", WHOLE_LOG),
            });
        }
    }
    notes.extend(run.began_empty.as_ref().map(|quote| {
        let text = "it has started with an empty data directory, although an earlier run had data";
        let cure = "if that was not intended, stop it, and check --data-dir and that its disk is mounted. Keep both directories, because clients may have written to the new one";
        note("", &format!("{text}{}", evidence(quote)), cure.to_owned())
    }));
    // The log may end while a crashing member starts again.
    if found.is_none() && run.stage == Stage::Starting && !serves {
        let earlier = log.earlier.as_ref().and_then(cause).filter(|it| it.2);
        notes.extend(earlier.map(|(text, cure, _)| note("in the run before, ", &text, cure)));
    }
    let mut diagnosis = Diagnosis::of_unmanaged(findings, problems, notes);
    diagnosis.log = run.symptom().map(|(cause, quote, _)| LogCause { cause, line: quote.line });
    diagnosis
}

/// The text, the cure, and whether the member is down.
fn cause(run: &Run) -> Option<(String, String, bool)> {
    let Some((symptom, quote, is_down)) = run.symptom() else {
        let text = format!(
            "etcd has ended with an error that is not recognised{}",
            evidence(run.fatal.as_ref()?)
        );
        let cure = "keep the log and the data directory, and search etcd's issues for that message";
        return Some((text, cure.to_owned(), true));
    };
    let (text, cure) = describe(symptom, &run.identity);
    Some((format!("{text}{}", evidence(quote)), cure, is_down))
}

fn note(when: &str, text: &str, cure: String) -> Problem {
    Problem::of_cluster(ProblemCode::LoggedError, format!("{when}{text}")).advising(cure)
}

/// Backticks would make the line look like a command to run.
fn evidence(quote: &Quote) -> String {
    format!(". Line {}: {}", quote.line, printable(&quote.text).replace('`', "'"))
}
