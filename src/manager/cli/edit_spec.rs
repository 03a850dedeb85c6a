//! The steps that `member`, `user` and `backup setup` share: find the spec to edit, show the edit, save it and apply it.

use std::{io::ErrorKind, path::Path, time::Duration};

use clap::Args;
use ops::{
    ca_archive::send::added_recipient,
    connect::{self, CurrentSpec, applied_files, options::AgentOptions},
    outcome::{Failure, Outcome, REFUSED, USAGE},
    planning,
    provision::ssh::Setup,
    reporter::{Output, Reporter},
};
use similar::TextDiff;
use spec::{Loaded, edit::EditError};
use wire::agentpb::SpecResponse;

use crate::{
    apply_spec::{self, ApplySettings},
    options::RequestArgs,
    ui::{Session, Ui, confirm},
};

/// The options shared by the commands that edit the spec.
#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag of the command line")]
pub(crate) struct EditArgs {
    /// Edit the spec file without applying it
    #[arg(long, conflicts_with = "dry_run")]
    pub(crate) no_apply: bool,
    /// Show the edit and the plan, and change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Do not wait for a maintenance window
    #[arg(long)]
    pub(crate) now: bool,
    #[command(flatten)]
    pub(crate) request: RequestArgs,
}

/// The starting point of an edit.
pub(crate) struct Base {
    /// The spec file. `None` if only the agents hold the spec.
    own: Option<Loaded>,
    /// The spec to edit.
    pub(crate) before: Loaded,
    /// The applied revision.
    revision: Option<u64>,
}

impl Base {
    /// Starts from the agents' spec, and writes no file.
    pub(crate) const fn applied(before: Loaded, revision: u64) -> Self {
        Self { own: None, before, revision: Some(revision) }
    }

    /// The spec file, which may be older than the spec to edit.
    pub(crate) fn file(&self) -> &Loaded {
        self.own.as_ref().unwrap_or(&self.before)
    }

    pub(crate) const fn has_file(&self) -> bool {
        self.own.is_some()
    }

    pub(crate) fn diff(&self, after: &Loaded, how: &EditArgs) -> String {
        diff(&how.request.spec.file, &self.file().text, &after.text)
    }

    /// Shows the edit, and writes it to the spec file if there is one.
    pub(crate) fn save(&self, after: &Loaded, how: &EditArgs, ui: &mut Ui) -> Result<(), Failure> {
        let file = &how.request.spec.file;
        show(&self.diff(after, how), how.request.output, ui);
        if let Some(own) = &self.own {
            write(file, &own.text, &after.text)?;
        }
        if how.no_apply && after.spec.agent.auto_apply {
            let file = file.display();
            ui.error(&format!(
                "{file} enables `auto-apply`, so an agent that watches it will apply this edit"
            ));
        }
        Ok(())
    }

    /// Applies a saved edit. Returns the result, and whether the file has the edit: it is reverted if a
    /// concurrent change was applied first.
    pub(crate) async fn apply(
        &self,
        after: Loaded,
        how: &EditArgs,
        timeout: Option<Duration>,
        session: &mut Session,
    ) -> Result<(Result<Outcome, Failure>, bool), Failure> {
        let (file, agent_options) = (&how.request.spec.file, &how.request.agent_options);
        let how = ApplySettings {
            timeout,
            output: how.request.output,
            agent_options,
            expect: self.revision,
            deadline: None,
            now: how.now,
        };
        let text = after.text.clone();
        confirm::allow_edit(&after, session);
        let ended = apply_spec::apply_loaded(after, how, session).await;
        let code = ended.as_ref().map_or_else(|failure| failure.code, |outcome| outcome.code());
        let Some(own) = self.own.as_ref().filter(|own| own.text != text) else {
            return Ok((ended, false));
        };
        let reverts =
            code == REFUSED && is_overtaken(own, &text, self.revision, agent_options).await;
        if reverts {
            write(file, &text, &own.text)?;
            session.error(&format!("another change was applied first, so the edit of {} was reverted; run the command again", file.display()));
        }
        Ok((ended, !reverts))
    }
}

pub(crate) async fn base(how: &EditArgs, ui: &mut Ui) -> Result<Base, Failure> {
    let (file, agent_options) = (&how.request.spec.file, &how.request.agent_options);
    if how.no_apply {
        let before = spec::load(file)?;
        return Ok(Base { own: Some(before.clone()), before, revision: None });
    }
    let CurrentSpec { loaded, revision, .. } = connect::current_spec(file, agent_options).await?;
    if let Some(revision) = revision {
        return Ok(Base::applied(loaded, revision));
    }
    if connect::is_missing(file) {
        let source = loaded.spec.source.display();
        let text =
            format!("no spec has been applied yet; pass `--file {source}` to edit that file");
        return Err(Failure::new(USAGE, text));
    }
    let (before, revision) = newest(loaded.clone(), how, ui).await?;
    Ok(Base { own: Some(loaded), before, revision })
}

/// Returns the spec to edit and the applied revision. If the file is a copy of an earlier revision,
/// the applied spec is used instead, so that edits from other hosts are not undone.
async fn newest(
    own: Loaded,
    how: &EditArgs,
    ui: &mut Ui,
) -> Result<(Loaded, Option<u64>), Failure> {
    let (file, agent_options) = (&how.request.spec.file, &how.request.agent_options);
    let Some(mut agent) = connect::find_agent(&own.spec, agent_options).await else {
        return Ok((own, None));
    };
    let Some(newest) = connect::applied_spec(&mut agent, &own.text).await? else {
        return Ok((own, None));
    };
    let SpecResponse { ref text, revision, copy_of, ref outdated, .. } = newest;
    if *text == own.text {
        return Ok((own, Some(revision)));
    }
    let shown = file.display();
    if copy_of > 0 {
        let applied = spec::parse(&own.spec.source, text)?;
        if let Some(key) = added_recipient(&own.spec, &applied.spec) {
            let text = format!(
                "the applied revision {revision} lets the key {key} decrypt the CA, but {shown} does not. If that is your offline key, run `etcd-manager spec --write {shown}` and try again\nnothing was written"
            );
            return Err(Failure::new(REFUSED, text));
        }
        ui.error(&format!(
            "{shown} is at revision {copy_of}, but revision {revision} is applied; the file will be updated to that revision too"
        ));
        return Ok((applied, Some(revision)));
    }
    if outdated.is_empty() || applied_files::was_applied_last(&own, &newest) {
        if !how.dry_run {
            confirm::check_unapplied(&newest, &own, ui)?;
        }
        let others = diff(file, text, &own.text);
        ui.error(&format!(
            "{shown} has unapplied edits, which will be applied together with this one:\n{others}"
        ));
        return Ok((own, Some(revision)));
    }
    Err(Failure::new(
        REFUSED,
        format!(
            "{shown} has unapplied edits, or is older than the applied revision {revision} and \
             may undo newer changes: {outdated}\n\
             Review `etcd-manager plan {shown}`. Keep the differences with `etcd-manager apply {shown}`, \
             or discard them with `etcd-manager spec --write {shown}`. Then try again\n\
             nothing was written"
        ),
    ))
}

/// Whether a concurrent change was applied first, so that this edit was not recorded.
async fn is_overtaken(
    own: &Loaded,
    text: &str,
    revision: Option<u64>,
    agent_options: &AgentOptions,
) -> bool {
    let Some(mut agent) = connect::find_agent(&own.spec, agent_options).await else { return false };
    let newest = connect::applied_spec(&mut agent, "").await.ok().flatten();
    newest.is_some_and(|newest| Some(newest.revision) != revision && newest.text != text)
}

pub(crate) fn failure(error: EditError) -> Failure {
    match error {
        EditError::Spec(errors) => {
            let failure = Failure::from(errors);
            Failure::new(failure.code, format!("{}\n\nnothing was written", failure.text))
        }
        other => other.into(),
    }
}

pub(crate) async fn dry_run(
    diff: &str,
    after: &Loaded,
    setup: Setup<'_>,
    session: &mut Session,
) -> Result<Outcome, Failure> {
    let (prepared, plan) = apply_spec::plan_with_hosts(after, setup, session).await?;
    match setup.output {
        Output::Text => {
            show(diff, setup.output, session);
            let text = plan.as_ref().map(|plan| plan.text_for(session.is_verbose()));
            session.line(text.as_deref().unwrap_or(apply_spec::NOT_PLANNED));
        }
        Output::Json => {
            let plan = plan.as_ref().map(planning::RenderedPlan::value).transpose()?;
            let mut json = serde_json::json!({ "diff": diff, "plan": plan });
            if !prepared.hosts.is_empty() {
                json["hosts"] = serde_json::json!(prepared.hosts);
            }
            session.line(&json.to_string());
        }
    }
    Ok(plan.map_or(Outcome::Done, |plan| plan.outcome()))
}

/// A unified diff.
fn diff(file: &Path, before: &str, after: &str) -> String {
    let shown = file.display().to_string();
    TextDiff::from_lines(before, after).unified_diff().header(&shown, &shown).to_string()
}

pub(crate) fn show(diff: &str, output: Output, ui: &mut Ui) {
    match (output, diff.is_empty()) {
        (Output::Text, true) => ui.line("the spec already contains this change"),
        (Output::Text, false) => ui.print(diff),
        (Output::Json, _) => {
            ui.line(&serde_json::json!({ "kind": "diff", "text": diff }).to_string());
        }
    }
}

pub(crate) fn write(file: &Path, before: &str, after: &str) -> Result<(), Failure> {
    if before == after {
        return Ok(());
    }
    disk::replace_keeping(file, before.as_bytes(), after.as_bytes()).map_err(|error| {
        let file = file.display();
        let text = if error.kind() == ErrorKind::AlreadyExists {
            format!(
                "{file}.edit exists, so another edit is running or was interrupted. If none is running, remove that file"
            )
        } else {
            format!("cannot write {file}: {error}; the file is unchanged")
        };
        Failure::failed(text)
    })
}
