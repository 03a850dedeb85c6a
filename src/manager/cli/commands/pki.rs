//! `pki`: manages the directory of certificates. Most commands work on files only; those for
//! hosts that renew their own certificates go through the agents.

mod listing;
mod online;
pub(crate) mod operator;
mod orphans;
mod person;
mod revoke;
mod upgrade;

use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use ops::{
    ca_archive::send,
    certificates::Contact,
    outcome::{Failure, Outcome, REFUSED, USAGE},
    reporter::Reporter,
};
use pki::{
    issue::{IssueResult, IssuedFile},
    rotate::RotationPhase,
    store::{Holder, IssueRequest, REPLACE_EXPIRED_CA, Store, leaf},
};
use spec::{
    ClusterSpec,
    accounts::Login,
    tls::{HOSTS_DIR, bare, names_of_host},
};

use self::{listing::Show, online::Rotation, revoke::Revoke, upgrade::Upgrade};
use crate::{
    certificates::{
        agents::Agents,
        locate::{PkiDirArgs, PkiLocation},
        records,
    },
    edit_spec,
    ui::{Session, Ui},
    variables::PASSWORD_FILE,
};

#[derive(Debug, Args)]
pub(crate) struct Pki {
    #[command(subcommand)]
    pub(crate) command: PkiCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum PkiCommand {
    /// Create the CA and, given a spec, certificates for all its hosts
    ///
    /// Existing files are kept, so it is safe to run this again.
    Init(Init),
    /// Issue certificates for a host or user, or renew those that expire soon
    Issue(Issue),
    /// Replace the CA
    ///
    /// With `renew = true` under [tls], run this without a phase: the agents receive and confirm
    /// each phase, and running it again resumes it. It exits with status 6 while applications need
    /// their new files, or while unrecorded certificates may exist.
    ///
    /// Otherwise run the three phases. `trust` creates a new CA and trusts it alongside the old one. `reissue` signs all
    /// certificates with the new CA. `drop` stops trusting the old CA. After each phase, copy the
    /// changed files to the hosts. An interrupted phase can be run again.
    Rotate(Rotate),
    /// Revoke all certificates of a user or application; requires `renew = true` under [tls]
    Revoke(Revoke),
    /// Correct the certificates of a cluster that an earlier release created
    ///
    /// Reissues and revokes the readers' certificates, replaces the hosts' issuers, and sets
    /// `restrict-peers` under [tls], which restarts the nodes one at a time. Applications keep
    /// their certificates. Upgrade all agents first. It is safe to run this again.
    Upgrade(Upgrade),
    /// List all certificates with their names and expiry
    ///
    /// Exits with status 1 if any certificate is expired or unusable, or if there are none.
    Show(Show),
}

#[derive(Debug, Args)]
pub(crate) struct Init {
    #[command(flatten)]
    pub(crate) location: PkiDirArgs,
    /// Name of the CA [default: the cluster's name, else etcd]
    #[arg(long, value_name = "NAME")]
    pub(crate) name: Option<String>,
}

#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "command-line switches")]
pub(crate) struct Issue {
    /// A host as written in the spec, or the name of a user or application
    #[arg(value_name = "HOST|NAME", required_unless_present = "expiring")]
    pub(crate) holder: Option<String>,
    /// Kind of certificate
    #[arg(long = "for", value_enum, value_name = "KIND", default_value_t)]
    pub(crate) kind: Kind,
    /// Additional DNS name or IP address of the host. Repeatable
    #[arg(long = "san", value_name = "NAME")]
    pub(crate) names: Vec<String>,
    /// Validity in days [default: 365; with --expiring, the previous validity]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=3650))]
    pub(crate) days: Option<u32>,
    /// Replace existing certificates, with new keys
    #[arg(long)]
    pub(crate) renew: bool,
    /// With --renew: renew every certificate that has expired or expires soon
    #[arg(long, requires = "renew", conflicts_with_all = ["holder", "kind", "names"])]
    pub(crate) expiring: bool,
    /// With --for client: omit the common name, which etcd's HTTP gateway rejects when
    /// authentication is enabled. The client then logs in with a password
    #[arg(long, conflicts_with = "expiring")]
    pub(crate) no_common_name: bool,
    #[command(flatten)]
    pub(crate) location: PkiDirArgs,
}

/// The value of `--for`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub(crate) enum Kind {
    /// A host: certificates for its agent, its nodes, and the manager as their client
    #[default]
    Host,
    /// A user who may change the cluster through the agents
    Operator,
    /// A user with read-only access to the agents, and no access to the nodes
    Reader,
    /// An etcd client; with authentication enabled, the name is its etcd user
    Client,
}

#[derive(Debug, Args)]
pub(crate) struct Rotate {
    /// Phase to run offline [default: all phases, through the agents]
    #[arg(value_enum, value_name = "PHASE")]
    pub(crate) step: Option<Step>,
    /// Confirm that the files from the previous phase have been copied to their hosts and clients
    #[arg(long, alias = "carried")]
    pub(crate) distributed: bool,
    /// Time limit for each restart of a node
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = humantime::parse_duration, conflicts_with = "step")]
    pub(crate) timeout: Duration,
    #[command(flatten)]
    pub(crate) location: PkiDirArgs,
}

/// The phase argument of `pki rotate`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Step {
    /// Create a new CA and trust it alongside the old one
    Trust,
    /// Reissue all certificates with the new CA
    Reissue,
    /// Stop trusting the old CA
    Drop,
}

pub(crate) async fn run(pki: &Pki, session: &mut Session) -> Result<Outcome, Failure> {
    let result = match &pki.command {
        PkiCommand::Init(init) => create_ca(init, session),
        PkiCommand::Issue(issue) => Box::pin(issue_certificate(issue, session)).await,
        PkiCommand::Rotate(rotate) => match rotate.step {
            Some(step) => Box::pin(rotate_offline(step, rotate, session)).await,
            None => Box::pin(rotate_online(rotate, session)).await,
        },
        PkiCommand::Revoke(revoke) => Box::pin(revoke::run(revoke, session)).await,
        PkiCommand::Upgrade(upgrade) => Box::pin(upgrade::run(upgrade, session)).await,
        PkiCommand::Show(show) => Box::pin(listing::run(show, session)).await,
    };
    let changed = match &pki.command {
        // An online rotation stores each of its phases.
        PkiCommand::Rotate(rotate) if rotate.step.is_some() => Some(&rotate.location),
        PkiCommand::Issue(issue) if result.is_ok() => Some(&issue.location),
        PkiCommand::Revoke(revoke) if result.is_ok() => Some(&revoke.location),
        PkiCommand::Upgrade(upgrade) if result.is_ok() => Some(&upgrade.location),
        _ => None,
    };
    if let Some(found) = changed.and_then(|location| location.find().ok()) {
        Box::pin(records::update_stored_ca(&found, session)).await;
    }
    result
}

fn create_ca(init: &Init, session: &mut Session) -> Result<Outcome, Failure> {
    let found = init.location.find_for_new()?;
    let store =
        Store::open(session.environment.disk.clone(), &found.dir, &*session.environment.clock)?;
    if let Some(dir) = store.holder_dirs()?.first().filter(|_| !store.authority_file().exists()) {
        let text = format!(
            "{} has certificates from a CA that is elsewhere, and a second CA would not be \
             trusted. Pass --offline-key FILE to the other `pki` commands, or pass another --dir",
            dir.display()
        );
        return Err(Failure::new(REFUSED, text));
    }
    // The spec in the current directory is matched with the PKI directory only once that exists.
    let mut spec = init.location.find_for_new()?.spec;
    if let Some(spec) = spec.as_mut().filter(|_| !store.authority_file().exists()) {
        protect(spec, session)?;
    }
    let spec = spec.as_ref().filter(|_| init.location.spec.is_some());
    let of_spec = spec.map(|spec| spec.name.clone());
    let name = init.name.clone().or(of_spec).unwrap_or_else(|| "etcd".to_owned());
    let made = store.create(&name)?;
    let what = if made { "created" } else { "kept" };
    session.line(&format!("{what:8} {}", store.authority_file().display()));
    let Some(spec) = spec else { return Ok(Outcome::Done) };
    let mut hosts: Vec<&str> = Vec::new();
    for node in &spec.nodes {
        if !hosts.contains(&node.host.as_str()) && !store.is_enrolled(&node.host) {
            hosts.push(&node.host);
        }
    }
    for host in hosts {
        let request = IssueRequest {
            name: host.to_owned(),
            holder: Holder::Host,
            hosts: names_of_host(spec, host).unwrap_or_default(),
            lifetime: tls::authority::LEAF_LIFETIME,
            renew: false,
        };
        print(&store.issue_host(&request, spec.renewal)?, session);
    }
    Ok(Outcome::Done)
}

/// Turns on the protections that the spec of a new CA leaves open, before they shape any certificate.
fn protect(spec: &mut ClusterSpec, ui: &mut Ui) -> Result<(), Failure> {
    if spec.pki.is_none() {
        return Ok(());
    }
    let before = spec::load(&spec.source)?;
    let after = spec::choices::protect_tls(&before)?;
    edit_spec::write(&spec.source, &before.text, &after.text)?;
    for change in spec::settings::changes(&before, &after) {
        ui.line(&format!("edited   {}: turned on {}", spec.source.display(), change.key));
    }
    *spec = after.spec;
    Ok(())
}

async fn issue_certificate(issue: &Issue, session: &mut Session) -> Result<Outcome, Failure> {
    let found = issue.location.find()?;
    let store = found.open(&session.environment)?;
    let days = |days: u32| Duration::from_secs(u64::from(days) * 24 * 60 * 60);
    let Some(name) = &issue.holder else {
        if found.renews() && !store.expiring()?.is_empty() {
            records::exchange_if_reachable(&found, &store, Contact::Reading, session).await;
            store.archive_revoked()?;
        }
        let outcome = renew_expiring(&store, issue.days.map(days), session);
        records::exchange_if_reachable(&found, &store, Contact::Changing, session).await;
        return outcome;
    };
    // A renewal must not give a user of the gateway a common name.
    let user = found.spec.as_ref().and_then(|spec| spec.accounts.users.get(name));
    let has_password = user.is_some_and(|it| it.login == Login::Password)
        || store.dir.join(pki::store::PEOPLE).join(name).join(PASSWORD_FILE).exists();
    let holder = match issue.kind {
        Kind::Client if issue.no_common_name || has_password => Holder::AnonymousClient,
        _ if issue.no_common_name => {
            return Err(Failure::new(USAGE, "--no-common-name requires --for client"));
        }
        Kind::Host => Holder::Host,
        Kind::Operator => Holder::Operator,
        Kind::Reader => Holder::Reader,
        Kind::Client => Holder::Client,
    };
    let lifetime = issue.days.map_or(tls::authority::LEAF_LIFETIME, days);
    let (hosts, renew) = (issue.names.clone(), issue.renew);
    let mut request = IssueRequest { name: name.clone(), holder, hosts, lifetime, renew };
    if holder != Holder::Host {
        return person::issue(&found, &store, &request, session).await;
    }
    if let Some(spec) = &found.spec {
        let known = names_of_host(spec, name);
        if known.is_none() && !store.dir.join(pki::store::PEOPLE).join(name).exists() {
            // A recovered workstation lacks the users' directories.
            if user.is_some() || !store.ledger()?.serials_of(name).is_empty() {
                let text =
                    format!("{name} is a user, not a host; pass --for operator, reader or client");
                return Err(Failure::new(REFUSED, text));
            }
            check_renewable(&store, &request)?;
            session.note(&format!(
                "{name} is not in the spec yet, and is treated as a host. If its URLs will \
                 use other names, add them with --san. For an application, pass `--for client`"
            ));
        }
        request.hosts.extend(known.filter(|_| issue.location.spec.is_some()).unwrap_or_default());
    } else {
        check_renewable(&store, &request)?;
    }
    if issue.days.is_some() && found.renews() {
        let text = "--days does not apply to hosts that renew; set `lifetime` under [tls]";
        return Err(Failure::new(USAGE, text));
    }
    if store.is_enrolled(name) || is_enrolled_elsewhere(&found, &store, &request) {
        return reissue_online(&found, &store, &request, session).await;
    }
    print(&store.issue_host(&request, found.spec.and_then(|spec| spec.renewal))?, session);
    Ok(Outcome::Done)
}

/// Whether a renewal is for a host of the spec whose issuer another workstation has signed.
fn is_enrolled_elsewhere(found: &PkiLocation, store: &Store, request: &IssueRequest) -> bool {
    request.renew
        && found.renews()
        && found.spec.iter().any(|spec| names_of_host(spec, &request.name).is_some())
        && store.any_enrolled().is_ok_and(|host| host.is_some())
        && !store.dir.join(HOSTS_DIR).join(bare(&request.name)).exists()
}

/// Keeps `--renew` with a mistyped name from creating a host.
fn check_renewable(store: &Store, request: &IssueRequest) -> Result<(), Failure> {
    let name = &request.name;
    let has_dir = [HOSTS_DIR, pki::store::PEOPLE]
        .iter()
        .any(|it| store.dir.join(it).join(bare(name)).exists());
    if !request.renew || has_dir || store.is_enrolled(name) {
        return Ok(());
    }
    let text = format!(
        "{name} has no certificate to renew\nFor a new host, omit --renew. To list the names, run:\n  etcd-manager pki show --dir {}",
        base::shell::word(&store.dir.to_string_lossy())
    );
    Err(Failure::new(REFUSED, text))
}

/// Replaces the issuer of an enrolled host through its agent.
async fn reissue_online(
    found: &PkiLocation,
    store: &Store,
    request: &IssueRequest,
    ui: &mut Ui,
) -> Result<Outcome, Failure> {
    let name = &request.name;
    if !request.renew {
        let text = format!(
            "{name} has its own issuer, and its agent renews its certificates. To replace the \
             issuer, for example to add a --san, pass --renew"
        );
        return Err(Failure::new(REFUSED, text));
    }
    let agents = Agents::find(found, store, None).await?;
    let Some(host) = agents.hosts.iter().find(|host| bare(host) == bare(name)) else {
        let text = format!(
            "{name} is not in the cluster. To add it again, create a token with `etcd-manager \
             token {name}`"
        );
        return Err(Failure::new(REFUSED, text));
    };
    agents.replace_issuer(store, host, &request.hosts).await?;
    agents.await_issuer(host).await?;
    ui.line(&format!("renewed  the issuer and certificates on {host}"));
    let declared = names_of_host(&agents.spec, host).unwrap_or_default();
    if request.hosts.iter().any(|name| !declared.contains(name)) {
        ui.note("`member move` and a rebuild lose the names from --san\nTo keep them, list them as `extra-names` under [tls] or in the [[node]]");
    }
    Ok(Outcome::Done)
}

async fn rotate_online(rotate: &Rotate, session: &mut Session) -> Result<Outcome, Failure> {
    let found = rotate.location.find()?;
    let store = found.open(&session.environment)?.without_hosts();
    let agents = Agents::find(&found, &store, None).await?;
    let (distributed, timeout) = (rotate.distributed, rotate.timeout);
    let spec = found.spec.as_ref().filter(|it| send::is_enabled(it));
    Rotation { store: &store, agents: &agents, spec, distributed, timeout, session }.run().await
}

/// Renews expiring certificates and prints where to copy them. After a failure, it still lists
/// those already renewed.
fn renew_expiring(
    store: &Store,
    lifetime: Option<Duration>,
    ui: &mut Ui,
) -> Result<Outcome, Failure> {
    let (mut done, mut failed) = (Vec::new(), None);
    for file in store.expiring()? {
        match store.renew(&file, lifetime) {
            Ok(renewed) => done.push(renewed),
            Err(error) => {
                failed = Some(error);
                break;
            }
        }
    }
    print(&done, ui);
    for dir in store.dirs_of(&done) {
        let (from, name) = (dir.path.display(), &dir.name);
        ui.line(&if dir.is_host {
            format!("copy     {from}/ to {name}, as hosts/{name}/ under its [tls] dir")
        } else {
            format!("copy     {from}/ to {name}")
        });
    }
    if store.dirs_of(&done).iter().any(|dir| dir.is_host) {
        ui.line("on each host, chown the files to the user that the nodes run as");
    }
    if let Some(failed) = failed {
        return Err(failed.into());
    }
    store.expired_elsewhere().iter().for_each(|it| ui.error(it));
    if done.is_empty() {
        ui.line(
            "no certificate here expires soon; if a host still warns, copy its directory to it again",
        );
    }
    if let Some(warning) = store.authority_warning()? {
        ui.error(&warning);
    }
    Ok(Outcome::Done)
}

fn print(done: &[IssuedFile], ui: &mut Ui) {
    for IssuedFile { file, result } in done {
        let label = match result {
            IssueResult::Made => "created",
            IssueResult::Kept => "kept",
            IssueResult::Renewed => "renewed",
        };
        let expiry = leaf(file).map(|it| format!(" (expires {})", it.expires()));
        ui.line(&format!("{label:8} {}{}", file.display(), expiry.unwrap_or_default()));
    }
}

async fn rotate_offline(
    step: Step,
    rotate: &Rotate,
    session: &mut Session,
) -> Result<Outcome, Failure> {
    let found = rotate.location.find()?;
    let store = found.open(&session.environment)?;
    store.check_offline_rotation()?;
    let in_memory = online::spec_for_key_in_memory(&store, found.spec.as_ref())?;
    let (phase, next) = match step {
        Step::Trust => (
            RotationPhase::Trust,
            "copy each directory's ca.pem to its host, and restart any nodes that do not run \
             etcd-node, one at a time. Then run `etcd-manager pki rotate reissue --distributed`",
        ),
        Step::Reissue => (
            RotationPhase::Reissue,
            "copy the directories to their hosts. Then run `etcd-manager pki rotate drop --distributed`",
        ),
        Step::Drop => (
            RotationPhase::Drop,
            "copy each directory's ca.pem to its host, and restart any nodes that do not run etcd-node, one at a time",
        ),
    };
    let written = store.rotate(phase, rotate.distributed)?;
    if let Some(spec) = in_memory {
        send::keep_for_later(&store, spec)?;
        found.own_certificate().iter().try_for_each(|it| it.update(&store))?;
    }
    for file in &written {
        session.line(&format!("written  {}", file.display()));
    }
    if step == Step::Reissue {
        records::exchange_if_reachable(&found, &store, Contact::Changing, session).await;
        records::print_missing(&store, records::gap(&store.ledger()?).as_deref(), session)?;
    }
    // Enrolled hosts have no directories to copy.
    let next = if store.any_enrolled()?.is_some() { REPLACE_EXPIRED_CA } else { next };
    session.line(if written.is_empty() { "nothing to do" } else { next });
    Ok(Outcome::Done)
}
