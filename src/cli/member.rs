//! `member add|remove|replace|move`: edits the spec file and applies it. The file is written only
//! if the new spec is valid and the planner accepts it.

mod edits;
mod urls;

use std::{
    io::ErrorKind,
    path::{Path, PathBuf},
};

use clap::{Args, Subcommand};
use similar::TextDiff;
use spec::{
    ClusterSpec, Lineage, Loaded,
    edit::{self, Edit, EditError},
};
use wire::agentpb::SpecResponse;

use crate::{
    apply::{self, HowToApply},
    connect::{self, CurrentSpec},
    enrol,
    options::{AgentOption, Asking, Environment, Output},
    outcome::{Failure, OK, Outcome, REFUSED, USAGE},
    screen::Screen,
    ssh::{self, Setup, SshOption},
};

#[derive(Debug, Args)]
pub(crate) struct Member {
    #[command(subcommand)]
    pub(crate) verb: MemberVerb,
}

#[derive(Debug, Subcommand)]
pub(crate) enum MemberVerb {
    /// Add a node. It joins as a learner and is promoted once it has caught up
    Add(MemberAdd),
    /// Remove a node from the spec and the cluster, and archive its data directory
    Remove(MemberRemove),
    /// Replace a member with an empty one, for example after a disk change
    ///
    /// Increments the node's `incarnation` in the spec. The member is removed and its data
    /// directory archived. The node then rejoins as a learner and is promoted once it has caught
    /// up.
    Replace(MemberReplace),
    /// Change a node's host, ports or URLs
    Move(MemberMove),
}

#[derive(Debug, Args)]
pub(crate) struct MemberAdd {
    /// Name of the new node
    pub(crate) name: String,
    /// IP address or host name of the node's machine
    #[arg(long)]
    pub(crate) host: String,
    /// Data directory [default: from the spec]
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) place: Place,
    #[command(flatten)]
    ssh: SshOption,
    #[command(flatten)]
    pub(crate) how: HowToEdit,
}

#[derive(Debug, Args)]
pub(crate) struct MemberRemove {
    /// Node name
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) how: HowToEdit,
}

#[derive(Debug, Args)]
pub(crate) struct MemberReplace {
    /// Node name
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) how: HowToEdit,
}

#[derive(Debug, Args)]
pub(crate) struct MemberMove {
    /// Node name
    pub(crate) name: String,
    /// IP address or host name of the new machine. Data is not copied: the member is replaced,
    /// unless both hosts are this machine
    #[arg(long)]
    pub(crate) host: Option<String>,
    /// The new host is the same machine under another name or address, so keep its data
    #[arg(long, requires = "host", conflicts_with = "ssh")]
    pub(crate) keep_data: bool,
    #[command(flatten)]
    pub(crate) place: Place,
    #[command(flatten)]
    ssh: SshOption,
    #[command(flatten)]
    pub(crate) how: HowToEdit,
}

/// The options for a node's ports, URLs and zone.
#[derive(Debug, Args)]
pub(crate) struct Place {
    /// Client port
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) client_port: Option<u16>,
    /// Peer port
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) peer_port: Option<u16>,
    /// URL to advertise to clients. By default the node also listens on its port
    #[arg(long = "client-url", value_name = "URL")]
    pub(crate) client_urls: Vec<String>,
    /// URL to advertise to peers. By default the node also listens on its port
    #[arg(long = "peer-url", value_name = "URL")]
    pub(crate) peer_urls: Vec<String>,
    /// URL to listen on for clients
    #[arg(long = "listen-client-url", value_name = "URL", conflicts_with = "client_port")]
    pub(crate) listen_client_urls: Vec<String>,
    /// URL to listen on for peers
    #[arg(long = "listen-peer-url", value_name = "URL", conflicts_with = "peer_port")]
    pub(crate) listen_peer_urls: Vec<String>,
    /// Failure domain, such as a rack or availability zone
    #[arg(long)]
    pub(crate) zone: Option<String>,
}

/// The options shared by all `member` commands.
#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag of the command line")]
pub(crate) struct HowToEdit {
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
    pub(crate) request: Asking,
}

pub(crate) async fn member(
    member: &Member,
    environment: &Environment,
    screen: &mut Screen,
) -> Result<Outcome, Failure> {
    let no_ssh = SshOption::default();
    let (how, ssh) = match &member.verb {
        MemberVerb::Add(add) => (&add.how, &add.ssh),
        MemberVerb::Remove(remove) => (&remove.how, &no_ssh),
        MemberVerb::Replace(replace) => (&replace.how, &no_ssh),
        MemberVerb::Move(change) => (&change.how, &change.ssh),
    };
    let (file, reach) = (&how.request.spec.file, &how.request.reach);
    let base = base(how, screen).await?;
    let edit = match &member.verb {
        MemberVerb::Add(add) => edits::add(add)?,
        MemberVerb::Remove(remove) => edits::remove(remove, &base.before)?,
        MemberVerb::Replace(replace) => edits::replace(replace, &base.before)?,
        MemberVerb::Move(change) => edits::relocate(change, &base.before)?,
    };
    let after = edited(&base.before, &edit)?;
    screen.warnings(&after.warnings);
    let diff = diff(file, &base.own.as_ref().unwrap_or(&base.before).text, &after.text);
    let only = after.spec.node(edit.name()).map(|node| node.host.as_str());
    let is_outside = |host: &str| base.before.spec.nodes.iter().all(|node| node.host != host);
    let setup = Setup::new(&after.spec, ssh, reach, how.request.output);
    let setup = Setup { only, is_outside: only.is_some_and(is_outside), ..setup };
    if how.dry_run {
        return Box::pin(dry_run(&diff, &after, setup, environment, screen)).await;
    }
    let keeps_machine = matches!(&member.verb, MemberVerb::Move(change) if change.keep_data);
    if setup.is_outside && !keeps_machine && !how.no_apply {
        Box::pin(check_enrollable(&after.spec, only, reach)).await?;
    }
    Box::pin(set_up_host(setup, how, environment, screen)).await?;
    if !how.no_apply {
        let plan = apply::plan_of(&after, reach, environment).await?;
        if plan.refused || plan.is_stuck(edit.name()) {
            let text = format!("{}\nnothing was written", plan.text_for(screen));
            return Err(Failure::new(REFUSED, text));
        }
        crate::confirm::before_edit(&after, &how.request.reach, screen).await?;
    }
    show(&diff, how.request.output, screen);
    if let Some(own) = &base.own {
        write(file, &own.text, &after.text)?;
    }
    if how.no_apply {
        if after.spec.agent.auto_apply {
            let file = file.display();
            screen.error(&format!(
                "{file} enables `auto-apply`, so an agent that watches it will apply this edit"
            ));
        }
        return Ok(Outcome::Done);
    }
    Box::pin(apply_edit(base, &edit, after, how, environment, screen)).await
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

async fn base(how: &HowToEdit, screen: &mut Screen) -> Result<Base, Failure> {
    let (file, reach) = (&how.request.spec.file, &how.request.reach);
    if how.no_apply {
        let before = spec::load(file)?;
        return Ok(Base { own: Some(before.clone()), before, revision: None });
    }
    let CurrentSpec { loaded, revision, .. } = connect::current_spec(file, reach).await?;
    if revision.is_some() {
        return Ok(Base { own: None, before: loaded, revision });
    }
    if connect::is_missing(file) {
        let source = loaded.spec.source.display();
        let text =
            format!("no spec has been applied yet; pass `--file {source}` to edit that file");
        return Err(Failure::new(USAGE, text));
    }
    let (before, revision) = newest(file, loaded.clone(), reach, screen).await?;
    Ok(Base { own: Some(loaded), before, revision })
}

/// Refuses a new host that has no agent if this machine cannot enrol it, because the apply would
/// record the node and then wait for that agent.
async fn check_enrollable(
    spec: &ClusterSpec,
    host: Option<&str>,
    reach: &AgentOption,
) -> Result<(), Failure> {
    let Some(host) = host.filter(|_| spec.renewal.is_some()) else { return Ok(()) };
    let Err(Failure { text, .. }) = enrol::check_can_enrol(spec) else { return Ok(()) };
    let agent = Some(format!("{host}:{}", spec.agent.port));
    let there = AgentOption { agent, means: connect::credentials(spec, reach)? };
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
    how: &HowToEdit,
    environment: &Environment,
    screen: &mut Screen,
) -> Result<(), Failure> {
    if setup.options.ssh.is_some() {
        return ssh::prepare(setup, environment, screen).await.map(drop);
    }
    let Some(host) = setup.only else { return Ok(()) };
    if setup.is_outside {
        enrol::invite(setup.spec, host, environment, screen)?;
    }
    if how.no_apply {
        return Ok(());
    }
    enrol::complete(setup.spec, setup.reach, environment, screen).await
}

async fn apply_edit(
    base: Base,
    edit: &Edit,
    after: Loaded,
    how: &HowToEdit,
    environment: &Environment,
    screen: &mut Screen,
) -> Result<Outcome, Failure> {
    let (file, Base { own, before, revision }) = (&how.request.spec.file, base);
    let reach = &how.request.reach;
    let how = HowToApply {
        timeout: how.request.timeout,
        output: how.request.output,
        reach,
        expect: revision,
        deadline: None,
        now: how.now,
    };
    let (text, wanted) = (after.text.clone(), after.spec.clone());
    let ended = apply::apply_loaded(after, how, environment, screen).await;
    let code = ended.as_ref().map_or_else(|failure| failure.code, |outcome| outcome.code());
    let is_kept = |host: &str| wanted.nodes.iter().any(|node| node.host == host);
    if code == OK && !before.spec.nodes.iter().all(|node| is_kept(&node.host)) {
        Box::pin(apply::await_departures(&wanted, reach, screen)).await;
    }
    let Some(own) = own.filter(|own| own.text != text) else { return ended };
    if code == REFUSED && is_overtaken(&own, &text, revision, reach).await {
        write(file, &text, &own.text)?;
        screen.error(&format!("another change was applied first, so the edit of {} was reverted; run the command again", file.display()));
    } else if code != OK {
        screen.error(&after_failure(file, edit, &before.spec, &wanted, reach).await);
    }
    ended
}

/// Explains the state of an edit whose apply failed. An apply also fails because of other nodes,
/// after the edit itself has taken effect.
async fn after_failure(
    file: &Path,
    edit: &Edit,
    before: &ClusterSpec,
    wanted: &ClusterSpec,
    reach: &AgentOption,
) -> String {
    let lineage = match connect::find_agent(wanted, reach).await {
        Some(mut agent) => connect::lineage(&mut agent).await.ok().flatten(),
        None => None,
    };
    let (node, file) = (edit.name(), file.display());
    // The old member of a replacement cannot come back.
    let incarnations = before.node(node).zip(wanted.node(node));
    let cancel = if incarnations.is_some_and(|(old, new)| new.incarnation > old.incarnation) {
        "If the old member has not been removed yet, you can instead revert the edit and run `apply`"
    } else {
        "To cancel those steps, revert the edit and run `apply`"
    };
    match lineage.and_then(|lineage| completed(node, before, wanted, &lineage)) {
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
    wanted: &ClusterSpec,
    lineage: &Lineage,
) -> Option<&'static str> {
    let incarnation = |spec: &ClusterSpec| spec.node(node).map(|node| node.incarnation);
    let voter = lineage.joined.get(node).filter(|joined| joined.votes);
    let is_voter = voter.map(|joined| joined.incarnation) == incarnation(wanted);
    match (incarnation(before), incarnation(wanted)) {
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
    reach: &AgentOption,
    screen: &mut Screen,
) -> Result<(Loaded, Option<u64>), Failure> {
    let Some(mut agent) = connect::find_agent(&own.spec, reach).await else {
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
        screen.error(&format!(
            "{shown} is at revision {copy_of}, but revision {revision} is applied; the file will be updated to that revision too"
        ));
        return Ok((spec::parse(&own.spec.source, &text)?, Some(revision)));
    }
    if outdated.is_empty() {
        let others = diff(file, &text, &own.text);
        screen.error(&format!(
            "{shown} has unapplied edits, which will be applied together with this one:\n{others}"
        ));
        return Ok((own, Some(revision)));
    }
    Err(Failure::new(
        REFUSED,
        format!(
            "{shown} is not based on the applied revision {revision} and may undo newer changes: \
             {outdated}. Replace it with the output of `etcd-manager spec` and try again, or \
             apply the file as it is\nnothing was written"
        ),
    ))
}

/// Whether a concurrent change was applied first, so that this edit was not recorded.
async fn is_overtaken(
    own: &Loaded,
    text: &str,
    revision: Option<u64>,
    reach: &AgentOption,
) -> bool {
    let Some(mut agent) = connect::find_agent(&own.spec, reach).await else { return false };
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
        EditError::ByHand(_) => Failure::new(REFUSED, error.to_string()),
    })
}

async fn dry_run(
    diff: &str,
    after: &Loaded,
    setup: Setup<'_>,
    environment: &Environment,
    screen: &mut Screen,
) -> Result<Outcome, Failure> {
    let (prepared, plan) = apply::plan_with_hosts(after, setup, environment, screen).await?;
    match setup.output {
        Output::Text => {
            show(diff, setup.output, screen);
            let text = plan.as_ref().map(|plan| plan.text_for(screen));
            screen.line(text.as_deref().unwrap_or(apply::NOT_PLANNED));
        }
        Output::Json => {
            let plan = plan.as_ref().map(apply::Shown::value).transpose()?;
            let mut json = serde_json::json!({ "diff": diff, "plan": plan });
            if !prepared.hosts.is_empty() {
                json["hosts"] = serde_json::json!(prepared.hosts);
            }
            screen.line(&json.to_string());
        }
    }
    Ok(plan.map_or(Outcome::Done, |plan| plan.outcome()))
}

/// A unified diff.
fn diff(file: &Path, before: &str, after: &str) -> String {
    let shown = file.display().to_string();
    TextDiff::from_lines(before, after).unified_diff().header(&shown, &shown).to_string()
}

fn show(diff: &str, output: Output, screen: &mut Screen) {
    match (output, diff.is_empty()) {
        (Output::Text, true) => screen.line("the spec already contains this change"),
        (Output::Text, false) => screen.print(diff),
        (Output::Json, _) => {
            screen.line(&serde_json::json!({ "kind": "diff", "text": diff }).to_string());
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
    use crate::fixture;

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
