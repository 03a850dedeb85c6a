//! `member add|remove|replace|move`: edits the spec file and applies it. The file is written only
//! if the new spec is valid and the planner accepts it.

mod arguments;
mod edits;
mod list;
mod urls;

use std::path::Path;

use clap::{Args, Subcommand};
use ops::{
    connect::{self, options::AgentOptions},
    outcome::{Failure, OK, Outcome, REFUSED},
    planning,
    provision::{
        enrol,
        ssh::{self, Setup, SshOptions},
    },
    reporter::Reporter,
};
use spec::{
    ClusterSpec, Lineage, Loaded,
    edit::{self, Edit},
};

use self::{arguments::MemberVerb, list::List};
use crate::{
    apply_spec,
    edit_spec::{self, Base, EditArgs},
    ui::Session,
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

pub(crate) async fn run(members: Members, session: &mut Session) -> Result<Outcome, Failure> {
    match members.verb {
        Verb::List(arguments) => list::run(&arguments, session).await,
        Verb::Change(verb) => Box::pin(change(&verb, session)).await,
    }
}

async fn change(verb: &MemberVerb, session: &mut Session) -> Result<Outcome, Failure> {
    let no_ssh = SshOptions::default();
    let (how, ssh) = match verb {
        MemberVerb::Add(add) => (&add.how, &*add.ssh),
        MemberVerb::Remove(remove) => (&remove.how, &no_ssh),
        MemberVerb::Replace(replace) => (&replace.how, &no_ssh),
        MemberVerb::Move(change) => (&change.how, &*change.ssh),
    };
    let agent_options = &how.request.agent_options;
    let base = edit_spec::base(how, session).await?;
    let edit = match verb {
        MemberVerb::Add(add) => edits::add(add)?,
        MemberVerb::Remove(remove) => edits::remove(remove, &base.before)?,
        MemberVerb::Replace(replace) => edits::replace(replace, &base.before)?,
        MemberVerb::Move(change) => edits::relocate(change, &base.before)?,
    };
    let after = edit::edit(&base.before.spec.source, &base.before.text, &edit)
        .map_err(edit_spec::failure)?;
    session.warnings(&after.warnings);
    let only = after.spec.node(edit.name()).map(|node| node.host.as_str());
    let is_outside = |host: &str| base.before.spec.nodes.iter().all(|node| node.host != host);
    let setup = Setup::new(&after.spec, ssh, agent_options, how.request.output);
    let setup = Setup { only, is_outside: only.is_some_and(is_outside), ..setup };
    if how.dry_run {
        return Box::pin(edit_spec::dry_run(&base.diff(&after, how), &after, setup, session)).await;
    }
    let keeps_machine = matches!(verb, MemberVerb::Move(change) if change.keep_data);
    if setup.is_outside && !keeps_machine && !how.no_apply {
        Box::pin(check_enrollable(&after.spec, only, agent_options)).await?;
    }
    Box::pin(set_up_host(setup, keeps_machine, how, session)).await?;
    if !how.no_apply {
        let plan = planning::plan_of(&after, agent_options, &session.environment).await?;
        let view = plan.view();
        if plan.refused || view.is_stuck(edit.name()) || !view.missing_binaries.is_empty() {
            let text = format!("{}\nnothing was written", plan.text_for(session.is_verbose()));
            return Err(Failure::new(REFUSED, text));
        }
        crate::ui::confirm::before_edit(&after, &how.request.agent_options, session).await?;
    }
    base.save(&after, how, session)?;
    if how.no_apply {
        return Ok(Outcome::Done);
    }
    Box::pin(apply_edit(base, &edit, after, how, session)).await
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
    keeps_machine: bool,
    how: &EditArgs,
    session: &mut Session,
) -> Result<(), Failure> {
    if setup.options.ssh.is_some() {
        return ssh::prepare(setup, session).await.map(drop);
    }
    let Some(host) = setup.only else { return Ok(()) };
    if setup.is_outside && !keeps_machine {
        enrol::invite(setup.spec, host, session)?;
    }
    if how.no_apply {
        return Ok(());
    }
    enrol::complete(setup.spec, setup.agent_options, session).await
}

async fn apply_edit(
    base: Base,
    edit: &Edit,
    after: Loaded,
    how: &EditArgs,
    session: &mut Session,
) -> Result<Outcome, Failure> {
    let (file, agent_options) = (&how.request.spec.file, &how.request.agent_options);
    let (before, desired) = (&base.before, after.spec.clone());
    let (ended, is_in_file) =
        Box::pin(base.apply(after, how, how.request.timeout, session)).await?;
    let code = ended.as_ref().map_or_else(|failure| failure.code, |outcome| outcome.code());
    let is_kept = |host: &str| desired.nodes.iter().any(|node| node.host == host);
    if code == OK && !before.spec.nodes.iter().all(|node| is_kept(&node.host)) {
        Box::pin(apply_spec::await_departures(&desired, agent_options, session)).await;
        session.error("The removed host keeps its archived data and its backups. Wipe it (docs/handbook/nodes.md)");
        session.error("A client address is gone. Update clients that list the members, such as Patroni's `hosts` and ETCDCTL_ENDPOINTS in each `etcdctl.env`, from `etcd-manager endpoints`. Their credentials stay valid");
    }
    if is_in_file && code != OK {
        session.error(&after_failure(file, edit, &before.spec, &desired, agent_options).await);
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
