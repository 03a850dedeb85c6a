//! Reads the JSON output of the manager's commands.

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::{ctl::Said, manager::Managed};

/// The JSON document on a command's standard output.
///
/// # Errors
/// If the command did not exit with status `code`, or printed something else.
pub(crate) fn parse(output: &Said, code: i32) -> Result<Value> {
    ensure!(output.code == code, "expected status {code}: {output:?}");
    serde_json::from_str(&output.out).with_context(|| format!("not JSON: {output:?}"))
}

/// Like [`parse`], for a command that prints an array.
pub(crate) fn rows(output: &Said, code: i32) -> Result<Vec<Value>> {
    Ok(serde_json::from_value(parse(output, code)?)?)
}

/// The events that `events --output json` printed.
pub(crate) fn events(output: &Said) -> Result<Vec<Value>> {
    ensure!(output.code == 0, "{output:?}");
    output.out.lines().map(|line| Ok(serde_json::from_str(line)?)).collect()
}

/// Whether the rows of `archives list --output json` include an archive of `node`.
pub(crate) fn has_archive(archives: &[Value], node: &str) -> bool {
    archives.iter().any(|archive| archive["node"] == node)
}

/// The plan that `plan --output json` prints, whatever its exit status.
pub(crate) fn plan(managed: &Managed) -> Result<Value> {
    let output = managed.run(&["plan", "--output", "json"])?;
    serde_json::from_str(&output.out).with_context(|| format!("not JSON: {output:?}"))
}

/// The kind of each step of a plan, followed by its node if it has one, such as `start-node n1`.
pub(crate) fn steps(plan: &Value) -> Result<Vec<String>> {
    let steps = plan["steps"].as_array().context("the plan has no `steps`")?;
    let name = |step: &Value| {
        let parts = ["kind", "node"].map(|key| step["action"][key].as_str());
        parts.into_iter().flatten().collect::<Vec<_>>().join(" ")
    };
    Ok(steps.iter().map(name).collect())
}

/// Checks that `plan` has no steps, and that nothing is refused, blocked or waiting.
pub(crate) fn ensure_empty_plan(managed: &Managed) -> Result<()> {
    ensure_converged(&managed.run(&["plan", "--output", "json"])?)
}

/// Like [`ensure_empty_plan`], for the output of `plan --output json`.
pub(crate) fn ensure_converged(output: &Said) -> Result<()> {
    let plan = parse(output, 0)?;
    let notes = plan["notes"].as_array().context("the plan has no `notes`")?;
    let has_no_steps = plan["steps"].as_array().is_some_and(Vec::is_empty);
    ensure!(has_no_steps && notes.iter().all(|note| note["kind"] == "drift"), "{plan:#}");
    Ok(())
}
