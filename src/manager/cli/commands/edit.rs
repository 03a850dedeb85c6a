//! `edit`: opens the applied spec in an editor, shows the difference and the plan, and applies it.
//! The draft file is deleted only when the agents hold its content, or when it has no changes.

mod draft;

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use clap::Args;
use ops::{
    ca_archive::send::added_recipient,
    connect::{self, applied_files, old_agent},
    outcome::{Failure, OK, Outcome},
    reporter::{Output, Reporter},
};
use similar::TextDiff;
use spec::Loaded;
use tonic::{Code, transport::Channel};
use wire::agentpb::{
    ApplyRequest, PlanRequest, PlanResponse, SpecResponse, agent_client::AgentClient,
    progress::Outcome as Verdict,
};

use self::draft::Draft;
use crate::{
    apply_spec::reviewed,
    certificates::names,
    options::RequestArgs,
    requests,
    ui::{Session, Ui, confirm},
};

const CATCH_UP_TRIES: u32 = 5;
const CATCH_UP_PAUSE: Duration = Duration::from_millis(100);

#[derive(Debug, Args)]
pub(crate) struct Edit {
    /// Continue an edit that was not applied, from the file in which it was kept
    #[arg(long, value_name = "FILE")]
    resume: Option<PathBuf>,
    /// Show the edit and the plan, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not wait for a maintenance window
    #[arg(long)]
    now: bool,
    #[command(flatten)]
    request: RequestArgs,
}

/// An edit in progress.
struct Editing<'a> {
    arguments: &'a Edit,
    agent: AgentClient<Channel>,
    /// The spec that is being edited.
    base: SpecResponse,
    draft: Draft,
}

pub(crate) async fn run(arguments: &Edit, session: &mut Session) -> Result<Outcome, Failure> {
    let RequestArgs { spec, agent_options, .. } = &arguments.request;
    let mut agent = requests::agent_to_ask(&spec.file, agent_options, session).await?;
    let base = requests::require_applied(&mut agent).await?;
    let draft = match &arguments.resume {
        Some(file) => Draft::reopen(file, &base)?,
        None => Draft::create(&base)?,
    };
    let mut editing = Editing { arguments, agent, base, draft };
    let ended = Box::pin(editing.run(session)).await;
    let kept = editing.finish(session).await;
    match (ended, kept) {
        (Err(failure), Some(kept)) => {
            Err(Failure::new(failure.code, format!("{}\n{kept}", failure.text)))
        }
        (ended, kept) => {
            kept.iter().for_each(|kept| session.error(kept));
            ended
        }
    }
}

impl Editing<'_> {
    async fn run(&mut self, session: &mut Session) -> Result<Outcome, Failure> {
        let RequestArgs { timeout, output, .. } = self.arguments.request;
        let Some((edited, plan)) = self.edit_until_valid(session).await? else {
            session.error("the spec is unchanged");
            return Ok(Outcome::Done);
        };
        session.warnings(&edited.warnings);
        self.show(&edited, &plan, session);
        if !plan.refused.is_empty() {
            return Ok(Outcome::Verdict(Verdict::Refused));
        }
        if self.arguments.dry_run {
            return Ok(Outcome::Done);
        }
        if !session.assumes_yes() {
            confirm::require("Apply this change?", session)?;
        }
        let file = self.draft.path().display();
        session.error(&format!("if this command is interrupted, the edit is kept in {file}"));
        let request = ApplyRequest {
            // Relative paths keep their meaning only with the same source.
            source: self.base.source.clone(),
            text: edited.text,
            timeout_ms: self.arguments.request.timeout_ms(),
            timeout_per_step: timeout.is_none(),
            expect: Some(self.base.revision),
            now: self.arguments.now,
            ..ApplyRequest::default()
        };
        let lines = self.agent.apply(reviewed(request)).await?.into_inner();
        let outcome = session.follow_apply(lines, output).await?;
        if outcome.code() == OK {
            Box::pin(names::update(&self.base, &edited.spec, session)).await?;
            let (agent, spec) = (&mut self.agent, &edited.spec);
            Box::pin(crate::removed_users::withdraw_access(
                agent, &self.base, spec, output, session,
            ))
            .await?;
        }
        Ok(outcome)
    }

    /// Runs the editor, and offers to run it again after an error. `None` if nothing was changed.
    async fn edit_until_valid(
        &mut self,
        ui: &mut Ui,
    ) -> Result<Option<(Loaded, PlanResponse)>, Failure> {
        loop {
            let text = self.draft.edit(ui).await?;
            if text == self.base.text {
                return Ok(None);
            }
            let failure = match spec::parse_draft(self.base.source.as_ref(), &text) {
                Ok(edited) => {
                    let request = PlanRequest { source: self.base.source.clone(), text };
                    match self.agent.plan(request).await {
                        Ok(plan) => return Ok(Some((edited, plan.into_inner()))),
                        Err(status) if is_about_the_spec(status.code()) => {
                            old_agent::explain(&mut self.agent, &edited.spec, status.into()).await
                        }
                        Err(status) => return Err(status.into()),
                    }
                }
                Err(errors) => Failure::from(errors),
            };
            if !confirm::asks(ui) {
                return Err(failure);
            }
            ui.error(&failure.text);
            if !ui.confirm("Edit it again?")? {
                return Err(Failure::new(failure.code, "nothing was changed"));
            }
        }
    }

    fn show(&self, edited: &Loaded, plan: &PlanResponse, ui: &mut Ui) {
        let diff = diff(&self.base, &edited.text, "edited");
        let shown = format!("{diff}\n{}", plan.text.trim_end());
        if self.arguments.request.output == Output::Text {
            ui.line(&shown);
        } else {
            let plan: serde_json::Value = serde_json::from_str(&plan.json).unwrap_or_default();
            let line = serde_json::json!({ "kind": "diff", "text": diff, "plan": plan });
            ui.line(&line.to_string());
            if confirm::asks(ui) {
                ui.error(&shown);
            }
        }
    }

    /// Cleans up according to the spec that the agents hold now. If the draft is kept, returns the
    /// message that tells the operator how to continue.
    async fn finish(mut self, ui: &mut Ui) -> Option<String> {
        let text = self.draft.read().ok();
        if text.as_ref() == Some(&self.base.text) {
            self.draft.delete();
            return None;
        }
        let newest = self.newest().await;
        let file = self.draft.path().display().to_string();
        match newest {
            Some(newest) if text.as_ref() == Some(&newest.text) => {
                self.update_files(&newest, ui);
                self.draft.delete();
                None
            }
            Some(newest) if newest.revision != self.base.revision => Some(format!(
                "another change was applied during the edit:\n{}Your version is kept in {file}. \
                 Run `etcd-manager edit` again and repeat your changes",
                diff(&self.base, &newest.text, &format!("revision {}", newest.revision))
            )),
            _ => Some(format!(
                "The edit is kept in {file}. To continue it, repeat the command with `--resume \
                 {file}`"
            )),
        }
    }

    /// The applied spec. An agent that forwarded the request may apply its entry a moment later.
    async fn newest(&mut self) -> Option<SpecResponse> {
        for _ in 0..CATCH_UP_TRIES {
            let newest = connect::applied_spec(&mut self.agent, "").await.ok()??;
            if newest.revision != self.base.revision {
                return Some(newest);
            }
            tokio::time::sleep(CATCH_UP_PAUSE).await;
        }
        None
    }

    /// Updates this machine's copies of the spec, so that a later `apply` does not undo the edit.
    fn update_files(&self, newest: &SpecResponse, ui: &mut Ui) {
        let named = [self.arguments.request.spec.file.as_path(), Path::new(&self.base.source)];
        let mut files: Vec<PathBuf> =
            named.iter().filter_map(|it| it.canonicalize().ok()).collect();
        files.dedup();
        let name = |file: &Path| spec::load_despite_errors(file).ok().map(|spec| spec.name);
        let cluster = spec::parse(newest.source.as_ref(), &newest.text).ok().map(|it| it.spec.name);
        for file in files.iter().filter(|file| name(file) == cluster) {
            let Ok(text) = disk::read_small_text(file) else { continue };
            let is_copy = text == self.base.text || newest.earlier.iter().any(|it| it.text == text);
            let both =
                spec::load_despite_errors(file).ok().zip(spec::parse(file, &newest.text).ok());
            let added = both.as_ref().and_then(|(old, new)| added_recipient(old, &new.spec));
            let updated = if text == newest.text {
                continue;
            } else if let Some(key) = added {
                Err(format!("that would let the key {key} decrypt the CA"))
            } else if is_copy {
                disk::replace_keeping(file, text.as_bytes(), newest.text.as_bytes())
                    .map_err(|error| error.to_string())
            } else {
                Err("it has changes of its own".to_owned())
            };
            if updated.is_ok() {
                applied_files::remember_copy(file);
            }
            let (file, revision) = (file.display(), newest.revision);
            ui.error(&match updated {
                Ok(()) => format!("updated {file} to revision {revision}"),
                Err(why) => format!(
                    "warning: {file} was not updated: {why}. Applying it would undo this edit; \
                     merge the output of `etcd-manager spec` into it first"
                ),
            });
        }
    }
}

/// Whether the agent rejected the content of a spec, which another edit can fix.
fn is_about_the_spec(code: Code) -> bool {
    [Code::InvalidArgument, Code::FailedPrecondition].contains(&code)
}

fn diff(base: &SpecResponse, after: &str, label: &str) -> String {
    let lines = TextDiff::from_lines(base.text.as_str(), after);
    lines.unified_diff().header(&format!("revision {}", base.revision), label).to_string()
}
