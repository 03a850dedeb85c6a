//! Previews and applies a spec, for the commands that change one.

use std::{path::Path, time::Duration};

use host::problem::ProblemCode;
use ops::{
    ca_archive,
    certificates::{self, Contact},
    connect::{self, CurrentSpec, applied_files, old_agent, options::AgentOptions},
    invocation::Invocation,
    outcome::{Failure, NO_QUORUM, OK, Outcome, REFUSED},
    planning::{RenderedPlan, plan_of, source},
    provision::{
        digests, enrol, lost_cluster, pending_rebuild,
        ssh::{self, Prepared, Setup},
    },
    reporter::{Output, Reporter},
};
use spec::Loaded;
use tonic::metadata::MetadataValue;
use wire::agentpb::{ApplyRequest, HelloRequest};

use crate::{
    certificates::names,
    options::TIMEOUT_DEFAULT,
    removed_users::withdraw_access,
    ui::{Session, Ui, confirm},
};

const DEPARTURE_MAX: Duration = Duration::from_secs(15);

/// Replaces the cluster's plan in a dry run with `--ssh`.
pub(crate) const NOT_PLANNED: &str =
    "then apply the spec; its steps can be listed only once these hosts are prepared";

#[derive(Debug)]
pub(crate) struct ApplySettings<'a> {
    /// `None` allows the default for each step.
    pub(crate) timeout: Option<Duration>,
    pub(crate) output: Output,
    pub(crate) agent_options: &'a AgentOptions,
    /// The revision that the applied spec must have.
    pub(crate) expect: Option<u64>,
    /// No new step starts after this duration.
    pub(crate) deadline: Option<Duration>,
    /// Whether to ignore maintenance windows.
    pub(crate) now: bool,
}

/// Loads the spec from its file, or else from the agents, and prints its warnings.
pub(crate) async fn current(
    file: &Path,
    agent_options: &AgentOptions,
    ui: &mut Ui,
) -> Result<CurrentSpec, Failure> {
    let current = connect::current_spec(file, agent_options).await?;
    if let Some(revision) = current.revision {
        let (file, name) = (file.display(), &current.loaded.spec.name);
        ui.error(&format!("no {file} here; using revision {revision} of cluster {name}'s spec"));
    } else {
        spec::choices::check(&current.loaded, None)?;
    }
    ui.warnings(&current.loaded.warnings);
    Ok(current)
}

pub(crate) async fn apply_loaded(
    loaded: Loaded,
    how: ApplySettings<'_>,
    session: &mut Session,
) -> Result<Outcome, Failure> {
    let environment = &*session.environment();
    pending_rebuild::check_none(&loaded.spec, &*environment.disk)?;
    Box::pin(enrol::complete(&loaded.spec, how.agent_options, session)).await?;
    let mut agent = session.find_or_start_agent(&loaded.spec, how.agent_options).await?;
    let hello = agent.hello(HelloRequest {}).await?.into_inner();
    if hello.version != control::build_name() {
        let advice = if hello.host.is_empty() {
            "To upgrade the agent, send it SIGTERM (nodes keep running) and run `apply` again"
        } else {
            "Upgrade the older one (docs/handbook/upgrades.md)"
        };
        session.error(&format!(
            "the agent (pid {}) is version {}, but this program is {}. {advice}",
            hello.pid,
            hello.version,
            control::build_name()
        ));
    }
    if let Some(refusal) = lost_cluster::refusal(&loaded.spec)?
        && let Ok(status) = connect::status(&mut agent).await
        && status.cluster.is_empty()
        && status.destroyed.is_none()
    {
        return Err(refusal);
    }
    let applied = connect::applied_spec(&mut agent, "").await?;
    let (compared, contact) = if let Some(it) = &applied {
        // A plain apply must not end the way back to an earlier build.
        (confirm::before_apply(&mut agent, it, &loaded, session).await?, Contact::Reading)
    } else {
        confirm::before_first_apply(&mut agent, &loaded, session).await?;
        (None, Contact::Changing)
    };
    applied_files::remember(&loaded, applied.as_ref());
    let is_edit = session.edited_spec.as_ref() == Some(&loaded.digest);
    let default = how.deadline.unwrap_or_default().saturating_add(TIMEOUT_DEFAULT);
    let request = ApplyRequest {
        source: source(&loaded),
        text: loaded.text,
        timeout_ms: base::millis(how.timeout.unwrap_or(default)),
        timeout_per_step: how.timeout.is_none(),
        expect: how.expect.or(compared),
        deadline_ms: how.deadline.map_or(0, base::millis),
        now: how.now,
    };
    session.cluster.clone_from(&loaded.spec.name);
    let lines = agent.apply(reviewed(request)).await?.into_inner();
    let outcome = session.follow_apply(lines, how.output).await?;
    if outcome.code() == OK {
        connect::refresh_context(&mut agent).await;
        if let Some(before) = &applied
            && let Err(failure) = Box::pin(names::update(before, &loaded.spec, session)).await
        {
            session.warning(&format!("the hosts' certificates may not match `extra-names`: {}\nFix the cause, then run `etcd-manager apply` again", failure.text));
        }
        Box::pin(certificates::register(&mut agent, &loaded.spec.source, contact, session)).await;
        Box::pin(ca_archive::send::update(&mut agent, &loaded.spec, session)).await;
        Box::pin(digests::record_reported(&mut agent, &loaded.spec, &*environment.disk, session))
            .await;
        // `user remove` and `user rotate` do that themselves, and also know the local files.
        if let Some(before) = applied.as_ref().filter(|_| !is_edit) {
            Box::pin(withdraw_access(&mut agent, before, &loaded.spec, how.output, session))
                .await?;
        }
    }
    old_agent::check(&mut agent, &loaded.spec, outcome).await
}

/// Marks a request as confirmed. Without that, an agent of 1.3 does not let it turn off `protect`.
pub(crate) fn reviewed(request: ApplyRequest) -> tonic::Request<ApplyRequest> {
    let mut request = tonic::Request::new(request);
    request.metadata_mut().insert("em-reviewed", MetadataValue::from_static("1"));
    request
}

/// Waits until the agents of removed hosts have left the control group, which they do only after the
/// request. Until then, one more failure could cost the agents their quorum.
pub(crate) async fn await_departures(
    spec: &spec::ClusterSpec,
    agent_options: &AgentOptions,
    ui: &mut Ui,
) {
    let Some(mut agent) = connect::find_agent(spec, agent_options).await else { return };
    let deadline = tokio::time::Instant::now() + DEPARTURE_MAX;
    while let Ok(status) = connect::status(&mut agent).await
        && !status.removed
        && let Some(leaving) =
            status.problems().into_iter().find(|it| it.code == ProblemCode::HostLeaving)
    {
        if tokio::time::Instant::now() >= deadline {
            return ui.warning(&leaving.to_string());
        }
        tokio::time::sleep(DEPARTURE_MAX / 30).await;
    }
}

/// Prints the plan. With `exit_code`, the outcome shows whether it has changes.
pub(crate) async fn preview(
    loaded: &Loaded,
    setup: Setup<'_>,
    exit_code: bool,
    session: &mut Session,
) -> Result<Outcome, Failure> {
    let planned = plan_with_hosts(loaded, setup, session).await;
    let mut verdict = Ok(());
    // An outdated spec may be the cause of a refusal.
    if planned.as_ref().map_or_else(|failure| failure.code == REFUSED, |(_, plan)| plan.is_some())
        && let Some(mut agent) = connect::find_agent(&loaded.spec, setup.agent_options).await
        && let Ok(Some(applied)) = connect::applied_spec(&mut agent, "").await
    {
        let plan = planned.as_ref().ok().and_then(|(_, plan)| plan.as_ref());
        let view = plan.map_or_default(RenderedPlan::view);
        verdict = confirm::check_outdated(&applied, loaded, &view, session);
        if exit_code && applied.has_leader == Some(false) {
            let text = "the agents have no quorum, so this plan may be outdated\n\
                For the next step, run `etcd-manager status`";
            verdict = Err(Failure::new(NO_QUORUM, text));
        }
    }
    if let (Err(_), Err(failure)) = (&planned, &verdict) {
        session.error(&failure.text);
    }
    let (prepared, plan) = planned?;
    let shown = match (setup.output, &plan) {
        (Output::Text, Some(plan)) => Invocation::over_ssh(&loaded.spec.name)
            .complete_quoted(&plan.text_for(session.is_verbose())),
        (Output::Text, None) => NOT_PLANNED.to_owned(),
        (Output::Json, Some(plan)) if prepared.hosts.is_empty() => plan.json.clone(),
        (Output::Json, _) => {
            let plan = plan.as_ref().map(RenderedPlan::value).transpose()?;
            serde_json::json!({ "hosts": prepared.hosts, "plan": plan }).to_string()
        }
    };
    session.line(shown.trim_end());
    for note in loaded.spec.placement_notes() {
        let note = format!("note: {note}");
        match setup.output {
            Output::Text => session.line(&note),
            Output::Json => session.error(&note),
        }
    }
    verdict?;
    if let Some(refused) = plan.as_ref().filter(|plan| plan.refused) {
        return Ok(refused.outcome());
    }
    let view = plan.as_ref().map_or_default(RenderedPlan::view);
    let has_changes = view.changed || prepared.has_work();
    if let Some(revision) = view.revision.filter(|it| *it > 0)
        && setup.output == Output::Text
    {
        let advice =
            format!(" To apply only to that revision, pass `--expect {revision}` to `apply`.");
        let advice = if has_changes { advice.as_str() } else { "" };
        session.line(&format!("\nCompared with spec revision {revision}.{advice}"));
    }
    Ok(if exit_code && has_changes { Outcome::Changes } else { Outcome::Done })
}

/// Plans the work of `--ssh`, and the cluster's changes unless a host has yet to be prepared.
pub(crate) async fn plan_with_hosts(
    loaded: &Loaded,
    setup: Setup<'_>,
    session: &mut Session,
) -> Result<(Prepared, Option<RenderedPlan>), Failure> {
    let setup = Setup { is_dry_run: true, ..setup };
    let prepared = Box::pin(ssh::prepare(setup, session)).await?;
    if prepared.lacks_agents() || prepared.lacks_secrets() {
        return Ok((prepared, None));
    }
    let plan = plan_of(loaded, setup.agent_options, &session.environment).await;
    // The agents plan for a missing binary only in an upgrade.
    let is_planned = plan.as_ref().is_ok_and(|it| !it.view().missing_binaries.is_empty());
    if prepared.lacks_files() && !is_planned {
        return Ok((prepared, None));
    }
    Ok((prepared, Some(plan?)))
}
