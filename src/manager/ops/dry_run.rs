//! The verdict of a dry run that has only the status to go by.

use agent::StatusReport;
use host::problem::Remedy;

use crate::outcome::{Failure, NO_QUORUM, REFUSED};

/// Fails as the real request would, if the agents have no quorum or there is an `obstacle`.
pub fn check(report: &StatusReport, obstacle: Option<String>) -> Result<(), Failure> {
    let (code, cause) = match obstacle {
        _ if report.control_quorum_lost => (NO_QUORUM, "the agents have no quorum".to_owned()),
        Some(cause) => (REFUSED, cause),
        None => return Ok(()),
    };
    let remedy = Remedy::run("for the next step, run", vec!["status".to_owned()].into());
    Err(Failure::new(code, format!("this would not succeed now: {cause}")).with_remedy(remedy))
}
