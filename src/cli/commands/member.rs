//! `member add|remove|replace|move`: edits the spec file and applies it. The file is written only
//! if the new spec is valid and the planner accepts it.

mod arguments;
mod edits;
mod list;
mod urls;

use std::{io::ErrorKind, path::Path};

use clap::{Args, Subcommand};
use ops::{
    connect::{self, CurrentSpec, options::AgentOptions},
    environment::Environment,
    outcome::{Failure, OK, Outcome, REFUSED, USAGE},
    planning,
    provision::{
        enrol,
        ssh::{self, Setup, SshOptions},
    },
    reporter::{Output, Reporter},
};
use similar::TextDiff;
use spec::{
    ClusterSpec, Lineage, Loaded,
    edit::{self, Edit, EditError},
};
use wire::agentpb::SpecResponse;

use self::{
    arguments::{EditArgs, MemberVerb},
    list::List,
};
use crate::{
    apply_spec::{self, ApplySettings},
    ui::Ui,
};

#[derive(Debug, Args)]
pub(crate) struct Members {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// List the members with their IDs, hosts, roles and URLs
    List(List),
    #[command(flatten)]
    Change(Box<MemberVerb>),
}

pub(crate) async fn run(
    members: Members,
    environment: &Environment,
    ui: &mut Ui,
) -> Result<Outcome, Failure> {
    match members.verb {
        Verb::List(arguments) => list::run(&arguments, ui).await,
        Verb::Change(verb) => Box::pin(change(&verb, environment, ui)).await,
    }
}

async fn change(
    verb: &MemberVerb,
    environment: &Environment,
    ui: &mut Ui,
) -> Result<Outcome, Failure> {
    let no_ssh = SshOptions::default();
    let (how, ssh) = match verb {
        MemberVerb::Add(add) => (&add.how, &*add.ssh),
        MemberVerb::Remove(remove) => (&remove.how, &no_ssh),
        MemberVerb::Replace(replace) => (&replace.how, &no_ssh),
        MemberVerb::Move(change) => (&change.how, &*change.ssh),
    };
    let (file, agent_options) = (&how.request.spec.file, &how.request.agent_options);
    let base = base(how, ui).await?;
    let edit = match verb {
        MemberVerb::Add(add) => edits::add(add)?,
        MemberVerb::Remove(remove) => edits::remove(remove, &base.before)?,
        MemberVerb::Replace(replace) => edits::replace(replace, &base.before)?,
        MemberVerb::Move(change) => edits::relocate(change, &base.before)?,
    };
    let after = edited(&base.before, &edit)?;
    ui.warnings(&after.warnings);
    let diff = diff(file, &base.own.as_ref().unwrap_or(&base.before).text, &after.text);
    let only = after.spec.node(edit.name()).map(|node| node.host.as_str());
    let is_outside = |host: &str| base.before.spec.nodes.iter().all(|node| node.host != host);
    let setup = Setup::new(&after.spec, ssh, agent_options, how.request.output);
    let setup = Setup { only, is_outside: only.is_some_and(is_outside), ..setup };
    if how.dry_run {
        return Box::pin(dry_run(&diff, &after, setup, environment, ui)).await;
    }
    let keeps_machine = matches!(verb, MemberVerb::Move(change) if change.keep_data);
    if setup.is_outside && !keeps_machine && !how.no_apply {
        Box::pin(check_enrollable(&after.spec, only, agent_options)).await?;
    }
    Box::pin(set_up_host(setup, how, environment, ui)).await?;
    if !how.no_apply {
        let plan = planning::plan_of(&after, agent_options, environment).await?;
        if plan.refused || plan.view().is_stuck(edit.name()) {
            let text = format!("{}\nnothing was written", plan.text_for(ui));
            return Err(Failure::new(REFUSED, text));
        }
        crate::ui::confirm::before_edit(&after, &how.request.agent_options, ui).await?;
    }
    show(&diff, how.request.output, ui);
    if let Some(own) = &base.own {
        write(file, &own.text, &after.text)?;
    }
    if how.no_apply {
        if after.spec.agent.auto_apply {
            let file = file.display();
            ui.error(&format!(
                "{file} enables `auto-apply`, so an agent that watches it will apply this edit"
            ));
        }
        return Ok(Outcome::Done);
    }
    Box::pin(apply_edit(base, &edit, after, how, environment, ui)).await
}

/// The starting point of an edit.
struct Base {
    /// The spec file. `None` if only the agents hold the spec.
    own: Option<Loaded>,
    /// The spec to edit.
    before: Loaded,
    /// The applied revision.
    revision: Option<u64>,
}

async fn base(how: &EditArgs, ui: &mut Ui) -> Result<Base, Failure> {
    let (file, agent_options) = (&how.request.spec.file, &how.request.agent_options);
    if how.no_apply {
        let before = spec::load(file)?;
        return Ok(Base { own: Some(before.clone()), before, revision: None });
    }
    let CurrentSpec { loaded, revision, .. } = connect::current_spec(file, agent_options).await?;
    if revision.is_some() {
        return Ok(Base { own: None, before: loaded, revision });
    }
    if connect::is_missing(file) {
        let source = loaded.spec.source.display();
        let text =
            format!("no spec has been applied yet; pass `--file {source}` to edit that file");
        return Err(Failure::new(USAGE, text));
    }
    let (before, revision) = newest(file, loaded.clone(), agent_options, ui).await?;
    Ok(Base { own: Some(loaded), before, revision })
}

/// Refuses a new host that has no agent if this machine cannot enrol it, because the apply would
/// record the node and then wait for that agent.
async fn check_enrollable(
    spec: &ClusterSpec,
    host: Option<&str>,
    agent_options: &AgentOptions,
) -> Result<(), Failure> {
    let Some(host) = host.filter(|_| spec.renewal.is_some()) else { return Ok(()) };
    let Err(Failure { text, .. }) = enrol::check_can_enrol(spec) else { return Ok(()) };
    let agent = Some(format!("{host}:{}", spec.agent.port));
    let there = AgentOptions { agent, tls: connect::credentials(spec, agent_options)? };
    if Box::pin(connect::require_agent(spec, &there)).await.is_ok() {
        return Ok(());
    }
    let text = format!("nothing was changed: no agent of this cluster answers on {host}\n{text}");
    Err(Failure::new(REFUSED, text))
}

/// Enrols the node's host, because the plan needs its agent. Without `--ssh`, a host that is new to
/// the cluster gets a token, and the command fails until that host has joined.
async fn set_up_host(
    setup: Setup<'_>,
    how: &EditArgs,
    environment: &Environment,
    ui: &mut Ui,
) -> Result<(), Failure> {
    if setup.options.ssh.is_some() {
        return ssh::prepare(setup, environment, ui).await.map(drop);
    }
    let Some(host) = setup.only else { return Ok(()) };
    if setup.is_outside {
        enrol::invite(setup.spec, host, environment, ui)?;
    }
    if how.no_apply {
        return Ok(());
    }
    enrol::complete(setup.spec, setup.agent_options, environment, ui).await
}

async fn apply_edit(
    base: Base,
    edit: &Edit,
    after: Loaded,
    how: &EditArgs,
    environment: &Environment,
    ui: &mut Ui,
) -> Result<Outcome, Failure> {
    let (file, Base { own, before, revision }) = (&how.request.spec.file, base);
    let agent_options = &how.request.agent_options;
    let how = ApplySettings {
        timeout: how.request.timeout,
        output: how.request.output,
        agent_options,
        expect: revision,
        deadline: None,
        now: how.now,
    };
    let (text, desired) = (after.text.clone(), after.spec.clone());
    let ended = apply_spec::apply_loaded(after, how, environment, ui).await;
    let code = ended.as_ref().map_or_else(|failure| failure.code, |outcome| outcome.code());
    let is_kept = |host: &str| desired.nodes.iter().any(|node| node.host == host);
    if code == OK && !before.spec.nodes.iter().all(|node| is_kept(&node.host)) {
        Box::pin(apply_spec::await_departures(&desired, agent_options, ui)).await;
        ui.error("A client address is gone. Update clients that list the members, such as Patroni's `hosts`, from `etcd-manager endpoints`");
    }
    let Some(own) = own.filter(|own| own.text != text) else { return ended };
    if code == REFUSED && is_overtaken(&own, &text, revision, agent_options).await {
        write(file, &text, &own.text)?;
        ui.error(&format!("another change was applied first, so the edit of {} was reverted; run the command again", file.display()));
    } else if code != OK {
        ui.error(&after_failure(file, edit, &before.spec, &desired, agent_options).await);
    }
    ended
}

/// Explains the state of an edit whose apply failed. An apply also fails because of other nodes,
/// after the edit itself has taken effect.
async fn after_failure(
    file: &Path,
    edit: &Edit,
    before: &ClusterSpec,
    desired: &ClusterSpec,
    agent_options: &AgentOptions,
) -> String {
    let lineage = match connect::find_agent(desired, agent_options).await {
        Some(mut agent) => connect::lineage(&mut agent).await.ok().flatten(),
        None => None,
    };
    let (node, file) = (edit.name(), file.display());
    // The old member of a replacement cannot come back.
    let incarnations = before.node(node).zip(desired.node(node));
    let cancel = if incarnations.is_some_and(|(old, new)| new.incarnation > old.incarnation) {
        "If the old member has not been removed yet, you can instead revert the edit and run `apply`"
    } else {
        "To cancel those steps, revert the edit and run `apply`"
    };
    match lineage.and_then(|lineage| completed(node, before, desired, &lineage)) {
        Some(done) => format!(
            "{node} was {done}, but the cluster still has the problem reported above. Run `etcd-manager status` for details"
        ),
        None => format!(
            "{file} still contains this edit. `etcd-manager plan` shows the remaining steps, and the next `apply` runs them. {cancel}"
        ),
    }
}

/// The past participle of a node's membership change, if the generation record shows it complete.
fn completed(
    node: &str,
    before: &ClusterSpec,
    desired: &ClusterSpec,
    lineage: &Lineage,
) -> Option<&'static str> {
    let incarnation = |spec: &ClusterSpec| spec.node(node).map(|node| node.incarnation);
    let voter = lineage.joined.get(node).filter(|joined| joined.votes);
    let is_voter = voter.map(|joined| joined.incarnation) == incarnation(desired);
    match (incarnation(before), incarnation(desired)) {
        (_, None) => {
            (lineage.left.contains(node) && lineage.member(node).is_none()).then_some("removed")
        }
        (None, Some(_)) => is_voter.then_some("added"),
        (Some(old), Some(new)) => (new > old && is_voter).then_some("replaced"),
    }
}

/// Returns the spec to edit and the applied revision. If the file is a copy of an earlier revision,
/// the applied spec is used instead, so that edits from other hosts are not undone.
async fn newest(
    file: &Path,
    own: Loaded,
    agent_options: &AgentOptions,
    ui: &mut Ui,
) -> Result<(Loaded, Option<u64>), Failure> {
    let Some(mut agent) = connect::find_agent(&own.spec, agent_options).await else {
        return Ok((own, None));
    };
    let Some(newest) = connect::applied_spec(&mut agent, &own.text).await? else {
        return Ok((own, None));
    };
    let SpecResponse { text, revision, copy_of, outdated, .. } = newest;
    if text == own.text {
        return Ok((own, Some(revision)));
    }
    let shown = file.display();
    if copy_of > 0 {
        ui.error(&format!(
            "{shown} is at revision {copy_of}, but revision {revision} is applied; the file will be updated to that revision too"
        ));
        return Ok((spec::parse(&own.spec.source, &text)?, Some(revision)));
    }
    if outdated.is_empty() {
        let others = diff(file, &text, &own.text);
        ui.error(&format!(
            "{shown} has unapplied edits, which will be applied together with this one:\n{others}"
        ));
        return Ok((own, Some(revision)));
    }
    Err(Failure::new(
        REFUSED,
        format!(
            "{shown} is not based on the applied revision {revision} and may undo newer changes: \
             {outdated}. Run `etcd-manager spec --write {shown}` and try again, or \
             apply the file as it is\nnothing was written"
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

fn edited(before: &Loaded, change: &Edit) -> Result<Loaded, Failure> {
    edit::edit(&before.spec.source, &before.text, change).map_err(|error| match error {
        EditError::Spec(errors) => {
            let failure = Failure::from(errors);
            Failure::new(failure.code, format!("{}\n\nnothing was written", failure.text))
        }
        EditError::Name(text) => Failure::new(USAGE, text),
        EditError::Manual(_) => Failure::new(REFUSED, error.to_string()),
    })
}

async fn dry_run(
    diff: &str,
    after: &Loaded,
    setup: Setup<'_>,
    environment: &Environment,
    ui: &mut Ui,
) -> Result<Outcome, Failure> {
    let (prepared, plan) = apply_spec::plan_with_hosts(after, setup, environment, ui).await?;
    match setup.output {
        Output::Text => {
            show(diff, setup.output, ui);
            let text = plan.as_ref().map(|plan| plan.text_for(ui));
            ui.line(text.as_deref().unwrap_or(apply_spec::NOT_PLANNED));
        }
        Output::Json => {
            let plan = plan.as_ref().map(planning::RenderedPlan::value).transpose()?;
            let mut json = serde_json::json!({ "diff": diff, "plan": plan });
            if !prepared.hosts.is_empty() {
                json["hosts"] = serde_json::json!(prepared.hosts);
            }
            ui.line(&json.to_string());
        }
    }
    Ok(plan.map_or(Outcome::Done, |plan| plan.outcome()))
}

/// A unified diff.
fn diff(file: &Path, before: &str, after: &str) -> String {
    let shown = file.display().to_string();
    TextDiff::from_lines(before, after).unified_diff().header(&shown, &shown).to_string()
}

fn show(diff: &str, output: Output, ui: &mut Ui) {
    match (output, diff.is_empty()) {
        (Output::Text, true) => ui.line("the spec already contains this change"),
        (Output::Text, false) => ui.print(diff),
        (Output::Json, _) => {
            ui.line(&serde_json::json!({ "kind": "diff", "text": diff }).to_string());
        }
    }
}

fn write(file: &Path, before: &str, after: &str) -> Result<(), Failure> {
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

#[cfg(test)]
mod tests {
    use spec::Joined;

    use super::*;
    use plan::fixture;

    #[test]
    fn a_membership_change_is_complete_only_once_the_record_shows_it() {
        let (two, three) = (fixture::spec(2, ""), fixture::spec(3, ""));
        let mut replaced = three.clone();
        replaced.nodes[2].incarnation = 2;
        let mut lineage = Lineage::first(&three, uuid::Uuid::nil());
        assert_eq!(completed("n3", &three, &two, &lineage), None);
        assert_eq!(completed("n3", &three, &replaced, &lineage), None);

        lineage.left.insert("n3".to_owned());
        assert_eq!(completed("n3", &three, &two, &lineage), Some("removed"));

        let learner =
            Joined { member: 7, votes: false, incarnation: 2, initial_cluster: Vec::new() };
        lineage.joined.insert("n3".to_owned(), learner.clone());
        assert_eq!(completed("n3", &three, &replaced, &lineage), None);

        lineage.joined.insert("n3".to_owned(), Joined { votes: true, ..learner });
        assert_eq!(completed("n3", &three, &replaced, &lineage), Some("replaced"));
        assert_eq!(completed("n3", &two, &replaced, &lineage), Some("added"));
        assert_eq!(completed("n3", &replaced, &replaced, &lineage), None, "a change of address");
    }
}
