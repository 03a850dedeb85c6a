//! `recover`: shows the evidence and the possible data loss, asks for confirmation and follows the
//! recovery.

mod document;
mod lost;
mod names;
mod verdict;

use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use agent::{Conclusion, VoterClass};
use clap::{ArgGroup, Args};
use host::problem::{AdvisedCommand, Remedy};
use ops::{
    catalog::{discover::BackupSource, restore_point::RestorePointSelector},
    connect,
    outcome::{Failure, NO_QUORUM, Outcome, REFUSED, USAGE},
    provision::ssh::SshOptions,
    reporter::{Output, Reporter},
    restore::{self, RestoreRequest},
};
use spec::ClusterSpec;
use tonic::transport::Channel;
use wire::agentpb::{EvidenceRequest, EvidenceResponse, RecoverRequest, agent_client::AgentClient};

use self::document::{AcceptedLoss, Plan};
use crate::{
    options::{self, AgentArgs, SpecArgument, output_format, parsed::Parsed},
    ui::{Session, Ui},
};

const NO_LOG: &str = "no member has usable data, so the cluster must be restored";
const RESCUE: &str = "If damaged data directories remain, `etcd-manager rescue DATA-DIR...` can save them without a backup, and may find later writes (docs/handbook/rescue.md)";
const PREVIEW_RESTORE: &str = "Run `etcd-manager recover --dry-run` without `--output json` to see which backup it would restore";

#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "switches of the command line")]
#[command(group = ArgGroup::new("confirmed").args(["yes", "confirm"]).multiple(true))]
pub(crate) struct Recover {
    #[command(flatten)]
    pub(crate) spec: SpecArgument,
    /// The nodes, hosts or zones that are permanently lost, separated by commas. Recovers the control group
    /// too, if necessary. Refused if a named host answers
    #[arg(long, value_name = "NODE|HOST|ZONE", num_args = 1..)]
    pub(crate) lost: Vec<String>,
    /// Show the state of each voter and the recovery plan, and change nothing
    ///
    /// No node is stopped, so the figures for a running node come from its own status or its member
    /// record. Exits with status 5 if recovery is not possible now.
    #[arg(long)]
    pub(crate) dry_run: bool,
    // Like `--lost` with hosts, but it leaves the control group alone and prints the whole evidence.
    #[arg(long, value_name = "HOST", num_args = 1.., hide = true)]
    pub(crate) confirm_lost: Vec<String>,
    /// Confirm that no reachable host was reverted to an earlier state, such as a VM snapshot, and
    /// that members were changed only through etcd-manager. Pass it only if the command asks for it
    #[arg(long)]
    pub(crate) trust_records: bool,
    /// Start even if a host has less free disk space than the estimate. A host that runs short stops
    /// building its new data, and keeps the old
    #[arg(long)]
    pub(crate) skip_space_check: bool,
    /// If no intact log remains, restore a backup even if that disables authentication or brings back
    /// other users, roles or passwords
    #[arg(long)]
    pub(crate) allow_weaker_auth: bool,
    /// If no intact log remains, recover from this `etcdctl snapshot save` file on this machine
    #[arg(long, value_name = "FILE")]
    pub(crate) from_snapshot: Option<PathBuf>,
    /// Do not ask for confirmation; proceed if the possible loss is within `--accept-loss`
    #[arg(long, conflicts_with = "dry_run")]
    pub(crate) yes: bool,
    /// Like `--yes`, but refuse unless this is the cluster's name
    #[arg(long, value_name = "NAME", conflicts_with = "dry_run")]
    pub(crate) confirm: Option<String>,
    /// With `--yes` or `--confirm`: the maximum number of log entries that may be lost, or `any`
    #[arg(long, value_name = "N|any", default_value = "0", requires = "confirmed", allow_negative_numbers = true, value_parser = accepted_loss)]
    pub(crate) accept_loss: AcceptedLoss,
    /// How long to follow the recovery; it continues afterwards
    #[arg(long, value_name = "TIME", default_value = "15m", value_parser = humantime::parse_duration)]
    pub(crate) timeout: Duration,
    /// Output format; docs/operations/recovery.md describes the JSON
    #[arg(long, value_parser = output_format(), default_value = "text")]
    pub(crate) output: Output,
    #[command(flatten)]
    pub(crate) agent_options: Parsed<AgentArgs>,
}

impl Recover {
    /// Whether an option replaces the prompt. The operator has then not seen the plan, so only
    /// `--accept-loss` can accept a loss.
    const fn is_confirmed(&self) -> bool {
        self.yes || self.confirm.is_some()
    }
}

fn accepted_loss(text: &str) -> Result<AcceptedLoss, String> {
    if text == "any" {
        return Ok(AcceptedLoss::Any);
    }
    let entries = text.parse().ok().map(AcceptedLoss::Entries);
    entries.ok_or_else(|| "expected a number of log entries, or `any`".to_owned())
}

pub(crate) async fn run(arguments: &Recover, session: &mut Session) -> Result<Outcome, Failure> {
    let mut file = arguments.spec.file();
    let hosts = options::split_names(&arguments.confirm_lost, &mut file);
    let named = options::split_names(&arguments.lost, &mut file);
    let spec =
        &Box::pin(connect::current_spec_despite_errors(&file, &arguments.agent_options)).await?;
    if let Some(name) = &arguments.confirm {
        session.confirm_name(&spec.name, Some(name), "recover it")?;
    }
    session.cluster.clone_from(&spec.name);
    let job = Job { arguments, spec, file: &file, hosts: &hosts };
    if arguments.lost.is_empty() {
        return Box::pin(job.recover(session)).await;
    }
    let named = [named.as_slice(), hosts.as_slice()].concat();
    Box::pin(lost::recover(Job { hosts: &[], ..job }, &named, session)).await
}

/// One run of `recover`.
#[derive(Clone, Copy)]
struct Job<'a> {
    arguments: &'a Recover,
    spec: &'a ClusterSpec,
    /// The spec file, which may be absent.
    file: &'a Path,
    /// The hosts that the operator confirms to be permanently off.
    hosts: &'a [String],
}

impl Job<'_> {
    /// Recovers the cluster alone, and shows the whole evidence.
    async fn recover(&self, session: &mut Session) -> Result<Outcome, Failure> {
        let Self { arguments, spec, hosts, .. } = *self;
        let mut agent = self.agent(session).await?;
        let probes = connect::answering(spec, hosts, &arguments.agent_options);
        let (evidence, answers) = tokio::join!(self.evidence(&mut agent), probes);
        let mut evidence = evidence?;
        if !Conclusion::Serves.is(&evidence.verdict) && evidence.refused.is_empty() {
            evidence.refused = answers.unwrap_or_default();
        }
        if evidence.in_progress != 0 && !arguments.dry_run {
            return self.resume(&mut agent, evidence.in_progress, session).await;
        }
        snapshot_file(arguments)?;
        let plan = Plan::parse(&evidence.json)?;
        if self.needs_backup(&evidence, &plan) {
            if arguments.output == Output::Text {
                return Box::pin(self.restore_backup(session)).await;
            }
            session.error(&format!("{NO_LOG}. {PREVIEW_RESTORE}"));
        }
        let is_last = arguments.dry_run || plan.serves();
        match arguments.output {
            Output::Json if is_last => session.line(&evidence.json),
            Output::Json => {}
            Output::Text => session.line(evidence.text.trim_end()),
        }
        if is_last {
            return check_possible(&evidence).map(|()| Outcome::Done);
        }
        let agreed = check_possible(&evidence).and_then(|()| {
            let limit = consent(arguments, &plan, session)?;
            if !arguments.is_confirmed() {
                announce(hosts, &spec.name, session);
                session.confirm_name(&spec.name, None, "recover it")?;
            }
            Ok(limit)
        });
        if agreed.is_err() && arguments.output == Output::Json {
            session.line(&evidence.json);
        }
        self.start(&mut agent, evidence.host, agreed?, session).await
    }

    async fn agent(&self, session: &Session) -> Result<AgentClient<Channel>, Failure> {
        let Self { arguments, spec, .. } = *self;
        if arguments.from_snapshot.is_some() && arguments.agent_options.agent.is_none() {
            // The file is on this machine, so this machine's agent must read it.
            Box::pin(session.agent_here(spec, &arguments.agent_options)).await
        } else if arguments.dry_run {
            // A dry run must not start an agent, because that would start nodes.
            Box::pin(connect::require_agent(spec, &arguments.agent_options)).await
        } else {
            Box::pin(session.find_or_start_agent(spec, &arguments.agent_options)).await
        }
    }

    /// A bad `--from-snapshot` is ignored here, because a recovery in progress does not need it.
    async fn evidence(
        &self,
        agent: &mut AgentClient<Channel>,
    ) -> Result<EvidenceResponse, Failure> {
        let request = EvidenceRequest {
            confirm_lost: self.hosts.to_vec(),
            snapshot: snapshot_file(self.arguments).unwrap_or_default(),
            trust_records: self.arguments.trust_records,
            skip_space_check: self.arguments.skip_space_check,
            ..EvidenceRequest::default()
        };
        Ok(agent.evidence(request).await?.into_inner())
    }

    /// Starts a recovery that may lose `max_loss` log entries, and follows it.
    async fn start(
        &self,
        agent: &mut AgentClient<Channel>,
        snapshot_host: String,
        max_loss: Option<u64>,
        ui: &mut Ui,
    ) -> Result<Outcome, Failure> {
        let request = RecoverRequest {
            confirm_lost: self.hosts.to_vec(),
            max_loss,
            snapshot: snapshot_file(self.arguments)?,
            snapshot_host,
            trust_records: self.arguments.trust_records,
            skip_space_check: self.arguments.skip_space_check,
            ..RecoverRequest::default()
        };
        self.follow(agent, request, ui).await
    }

    async fn resume(
        &self,
        agent: &mut AgentClient<Channel>,
        id: u64,
        ui: &mut Ui,
    ) -> Result<Outcome, Failure> {
        ui.error(&format!("recovery {id} is already in progress; following it"));
        self.follow(agent, RecoverRequest { follow: id, ..RecoverRequest::default() }, ui).await
    }

    async fn follow(
        &self,
        agent: &mut AgentClient<Channel>,
        request: RecoverRequest,
        ui: &mut Ui,
    ) -> Result<Outcome, Failure> {
        let Recover { timeout, output, .. } = *self.arguments;
        let request = RecoverRequest { timeout_ms: base::millis(timeout), ..request };
        let lines = agent.recover(request).await?.into_inner();
        let interrupted = "interrupted; the recovery continues. Run the same command to follow it";
        let followed = ui.follow_with_message(interrupted, lines, output).await;
        followed.map_err(|failure| {
            let text = format!(
                "{}. Nodes may still be stopped; run the same command to resume",
                failure.text
            );
            Failure { text, ..failure }
        })
    }

    /// Whether every voter has lost its data and the operator named no other source. Not with
    /// `--agent`, which may belong to a different cluster from this machine's backups.
    fn needs_backup(&self, evidence: &EvidenceResponse, plan: &Plan) -> bool {
        let Self { arguments, spec, hosts, .. } = *self;
        let is_requested = arguments.from_snapshot.is_none()
            && hosts.is_empty()
            && arguments.agent_options.agent.is_none();
        let is_possible = spec.backup.is_some()
            && evidence.has_majority
            && evidence.refused.is_empty()
            && (evidence.in_progress == 0 || arguments.dry_run);
        is_requested
            && is_possible
            && !Conclusion::Adopt.is(&evidence.verdict)
            && !plan.voters.is_empty()
            && plan.voters.iter().all(|voter| VoterClass::Lost.is(&voter.class))
    }

    /// Restores the latest restorable state, starting from the last verified backup.
    async fn restore_backup(&self, session: &mut Session) -> Result<Outcome, Failure> {
        let Self { arguments, spec, file, .. } = *self;
        let accepts = arguments.is_confirmed() && arguments.accept_loss == AcceptedLoss::Any;
        if !arguments.dry_run && !accepts && (arguments.is_confirmed() || !session.can_ask()) {
            let text = "nothing was changed: no member has usable data, so writes that the backups lack are lost. Pass `--yes --accept-loss any` to restore from the backups";
            return Err(Failure::new(REFUSED, text));
        }
        let verb = if arguments.dry_run { "would restore" } else { "will restore" };
        session.error(RESCUE);
        session.error(&format!("{NO_LOG}. `recover` {verb} this backup instead:"));
        let restore = RestoreRequest {
            confirm_lost: false,
            ssh: SshOptions::default(),
            selector: RestorePointSelector::latest_restorable(),
            from_snapshot: None,
            discard_v2_keys: false,
            v2_only: false,
            unknown_lease_ttl: backup::SUBSTITUTE_TTL,
            prefix: None,
            overwrite: false,
            skip_hash_check: false,
            no_backup: true,
            again: true,
            trust_records: arguments.trust_records,
            skip_space_check: arguments.skip_space_check,
            allow_weaker_auth: arguments.allow_weaker_auth,
            dry_run: arguments.dry_run,
            confirm: accepts.then(|| spec.name.clone()),
            timeout: arguments.timeout,
            output: arguments.output,
            source: BackupSource::of_spec(file.to_owned(), arguments.agent_options.tls.clone()),
        };
        restore::restore(&restore, session).await
    }
}

/// The absolute path of `--from-snapshot`, or an empty string. With `--agent`, the path may be on
/// another machine.
fn snapshot_file(arguments: &Recover) -> Result<String, Failure> {
    let Some(file) = &arguments.from_snapshot else { return Ok(String::new()) };
    let whole = match arguments.agent_options.agent {
        Some(_) if file.is_absolute() => Ok(file.clone()),
        Some(_) => {
            Err(io::Error::other("with --agent, give an absolute path on that agent's host"))
        }
        None => file.canonicalize(),
    };
    let whole = match whole {
        Ok(file) if file.is_dir() => Err(io::Error::other(
            "this is a directory; for the output of `etcdctl backup`, use `etcd-manager restore --from-snapshot`",
        )),
        Ok(file) => match backup::Packing::of(&disk::RealDisk, &file) {
            Ok(Some(packing)) => Err(io::Error::other(format!(
                "this is a {packing} file: unpack it, or use `etcd-manager restore --from-snapshot`"
            ))),
            _ => Ok(file),
        },
        whole => whole,
    };
    let to_failure = |error| Failure::new(USAGE, format!("{}: {error}", file.display()));
    Ok(whole.map_err(to_failure)?.display().to_string())
}

/// Fails if a recovery is needed but not possible.
fn check_possible(evidence: &EvidenceResponse) -> Result<(), Failure> {
    if !evidence.refused.is_empty() {
        return Err(Failure::new(REFUSED, evidence.refused.clone()));
    }
    if Conclusion::Serves.is(&evidence.verdict) {
        return Ok(());
    }
    if !evidence.has_majority {
        let text = "nothing was changed: the agents have no quorum. Start the agent on each host.";
        let advice = "if most agents have lost their state directories, run `etcd-manager control recover`.\n\
            If hosts are permanently lost, run";
        let command = AdvisedCommand::Recover { lost: vec!["NODE".to_owned(); 2] };
        return Err(Failure::new(NO_QUORUM, text).with_remedy(Remedy::run(advice, command)));
    }
    if [Conclusion::Choose, Conclusion::Adopt].iter().any(|it| it.is(&evidence.verdict)) {
        return Ok(());
    }
    let actions = Plan::parse(&evidence.json)?.unblocked_by;
    if let Some(action) = actions.iter().find(|action| action.contains("--trust-records")) {
        return Err(Failure::new(REFUSED, format!("nothing was changed. To recover, {action}")));
    }
    // Every host has answered, so the obstacle is on one of them, such as a full disk.
    if actions.is_empty() {
        let text = "nothing was changed: recovery is not possible now. Correct the cause that the \
                    plan shows, and run this command again";
        return Err(Failure::new(REFUSED, text));
    }
    let advice = "if an unreachable host is permanently off, add `--lost HOST`. If no member has usable data, run `etcd-manager restore`";
    Err(Failure::new(REFUSED, "nothing was changed: recovery is not possible now.")
        .with_remedy(Remedy::manual(advice)))
}

/// Checks that the options, or a confirmation at the terminal that the caller has yet to ask for,
/// cover the plan. Returns the maximum number of log entries that may be lost, or `None` for any loss.
fn consent(arguments: &Recover, plan: &Plan, ui: &Ui) -> Result<Option<u64>, Failure> {
    let limit = if arguments.is_confirmed() {
        plan.limit_for(arguments.accept_loss)
    } else if ui.can_ask() {
        plan.limit_at_terminal()
    } else {
        Err("cannot ask for confirmation without a terminal".to_owned())
    };
    limit.map_err(|reason| {
        let enough = plan.enough();
        let advice = match arguments.confirm {
            Some(_) => format!("Add `--accept-loss {enough}` to recover"),
            None => format!("Pass `--yes --accept-loss {enough}` to recover; `--confirm NAME` may replace `--yes`"),
        };
        let text = format!("nothing was changed: {reason}. {advice}");
        Failure::new(REFUSED, text)
    })
}

fn announce(hosts: &[String], cluster: &str, ui: &mut Ui) {
    ui.error(&format!(
        "All nodes of cluster {cluster} will be stopped and rebuilt with a new cluster ID. This \
         cannot be undone. The old data directories will be archived. The data loss shown above \
         may occur."
    ));
    if !hosts.is_empty() {
        ui.error(&format!(
            "You confirm that {} is permanently off. If its node ever runs on its old data \
             again, two separate clusters may serve clients.",
            hosts.join(", ")
        ));
    }
}
