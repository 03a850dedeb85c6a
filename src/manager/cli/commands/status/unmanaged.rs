//! The output of `status --endpoints`.

use std::time::{Duration, SystemTime};

use base::{
    layout::{Page, Tone, WIDTH},
    shown_bytes,
};
use host::problem::Severity;
use ops::{
    endpoints::EndpointOptions,
    outcome::Failure,
    unmanaged::health::{self, UnmanagedStatus},
};

use super::{plugin::PluginOutput, verdict::State};

pub(super) fn text(status: &UnmanagedStatus, has_colour: bool) -> String {
    let mut page = Page::new(WIDTH, has_colour);
    page.paragraph(&status.summary(), Tone::Strong);
    let headings = ["NAME", "HEALTH", "ROLE", "VERSION", "REVISION", "SIZE", "IN USE", "QUOTA"];
    let mut rows = vec![headings.map(String::from).to_vec()];
    for member in &status.members {
        let cells = [
            Some(member.name.clone()),
            Some(member.health.to_string()),
            member.role.as_ref().map(ToString::to_string),
            member.version.clone(),
            member.revision.map(|it| it.to_string()),
            member.db_bytes.map(shown_bytes),
            member.db_in_use_bytes.map(shown_bytes),
            member.quota_bytes.filter(|bytes| *bytes > 0).map(shown_bytes),
        ];
        rows.push(cells.map(|cell| cell.unwrap_or_else(|| "-".to_owned())).to_vec());
    }
    if !status.members.is_empty() {
        page.gap();
        page.line(&base::table(&rows));
    }
    for problem in &status.problems {
        let (label, tone) = if problem.is_failure() {
            ("problem:", Tone::Bad)
        } else {
            ("warning:", Tone::Warning)
        };
        page.gap();
        page.labelled(label, tone, &format!("{problem} [{}]", problem.code));
    }
    for finding in &status.not_checked {
        page.gap();
        let remedy = finding.remedy.as_deref().unwrap_or_default();
        page.labelled("not checked:", Tone::Warning, &format!("{}; {remedy}", finding.text));
    }
    page.finish()
}

pub(super) fn check(
    options: &EndpointOptions,
    metrics_urls: &[String],
    limit: Duration,
    now: SystemTime,
) -> Result<PluginOutput, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let status = runtime.block_on(async {
        tokio::time::timeout(limit, Box::pin(health::status(options, metrics_urls, limit, now)))
            .await
    });
    runtime.shutdown_background();
    let status = status.map_err(|_elapsed| {
        let limit = humantime::format_duration(limit);
        Failure::failed(format!("no status within {limit}; check the members, or raise --timeout"))
    })??;
    let state = match status.problems.first() {
        Some(worst) if worst.severity == Severity::Critical => State::Critical,
        Some(_) => State::Warning,
        None if status.is_incomplete() => State::Unknown,
        None => State::Ok,
    };
    let mut parts = vec![status.summary()];
    parts.extend(status.problems.iter().map(|it| it.text.clone()));
    parts.extend(status.not_checked.iter().map(|it| it.text.clone()));
    parts.extend(status.not_checked.first().and_then(|it| it.remedy.clone()));
    let mut output = PluginOutput::new(state, &parts.join("; "));
    if status.unknown_voters == 0 && status.voters > 0 {
        output.line +=
            &format!(" | healthy_voters={};;;0;{}", status.healthy_voters, status.voters);
    }
    Ok(output)
}
