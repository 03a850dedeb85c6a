//! `pki`: manages the directory of certificates. It works on files only and needs no agent.

pub(crate) mod folder;
mod issue;
mod rotate;
mod show;

#[cfg(test)]
mod tests;

use std::{fmt::Write, path::PathBuf, time::Duration};

use clap::{Args, Subcommand, ValueEnum};
use spec::{ClusterSpec, tls::names_of_host};

use crate::{
    options::{Environment, Output},
    outcome::{Failure, Outcome, REFUSED, USAGE},
    pki::{
        folder::{Holder, IssueRequest, PkiError, Store},
        issue::{IssueResult, IssuedFile},
        rotate::RotationPhase,
        show::Shown,
    },
    screen::Screen,
};

const HEADING: [&str; 6] = ["FILE", "SUBJECT", "ROLE", "NAMES", "DAYS LEFT", "STATE"];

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
    /// Replace the CA, in three phases
    ///
    /// `trust` creates a new CA and trusts it alongside the old one. `reissue` signs all
    /// certificates with the new CA. `drop` stops trusting the old CA. After each phase, copy the
    /// changed files to the hosts. An interrupted phase can be run again.
    Rotate(Rotate),
    /// List all certificates with their names and expiry
    ///
    /// Exits with status 1 if any certificate is expired or unusable.
    Show(Show),
}

/// The options that locate the PKI directory.
#[derive(Debug, Args)]
pub(crate) struct Place {
    /// PKI directory [default: from the spec, else pki]
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: Option<PathBuf>,
    /// Spec file that supplies the PKI directory and the host names
    #[arg(short = 'f', long = "file", alias = "spec", value_name = "FILE")]
    pub(crate) spec: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct Init {
    #[command(flatten)]
    pub(crate) place: Place,
    /// Name of the CA [default: the cluster's name, else etcd]
    #[arg(long, value_name = "NAME")]
    pub(crate) name: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct Issue {
    /// A host as written in the spec, or the name of a user or application
    #[arg(value_name = "HOST", required_unless_present = "expiring")]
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
    #[command(flatten)]
    pub(crate) place: Place,
}

/// The value of `--for`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub(crate) enum Kind {
    /// A host: certificates for its agent, its nodes, and the manager as their client
    #[default]
    Host,
    /// A user who may change the cluster through the agents
    Operator,
    /// A user with read-only access to the agents
    Reader,
    /// An etcd client; with authentication enabled, the name is its etcd user
    Client,
}

#[derive(Debug, Args)]
pub(crate) struct Rotate {
    /// Phase to run
    #[arg(value_enum, value_name = "PHASE")]
    pub(crate) step: Step,
    /// Confirm that the files from the previous phase have been copied to every host
    #[arg(long)]
    pub(crate) carried: bool,
    #[command(flatten)]
    pub(crate) place: Place,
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

#[derive(Debug, Args)]
pub(crate) struct Show {
    #[command(flatten)]
    pub(crate) place: Place,
    /// Output format; docs/pki.md describes the JSON
    #[arg(long, value_enum, default_value_t)]
    pub(crate) output: Output,
}

pub(crate) fn run(
    pki: &Pki,
    environment: &Environment,
    screen: &mut Screen,
) -> Result<Outcome, Failure> {
    match &pki.command {
        PkiCommand::Init(init) => begin(init, environment, screen),
        PkiCommand::Issue(issue) => issued(issue, environment, screen),
        PkiCommand::Rotate(rotate) => rotated(rotate, environment, screen),
        PkiCommand::Show(show) => shown(show, environment, screen),
    }
}

impl From<PkiError> for Failure {
    fn from(error: PkiError) -> Self {
        let text = base::ErrorChain(&error).to_string();
        match error {
            PkiError::Refused(_) => Self::new(REFUSED, text),
            PkiError::Tls(_) | PkiError::Disk { .. } => Self::failed(text),
        }
    }
}

/// Opens the PKI directory, and loads the spec if one is given.
fn open(place: &Place, environment: &Environment) -> Result<(Store, Option<ClusterSpec>), Failure> {
    let spec = match &place.spec {
        Some(file) => Some(spec::load(file)?.spec),
        None => None,
    };
    let of_spec = || spec.as_ref().and_then(|spec| spec.pki.clone());
    let dir = place.dir.clone().or_else(of_spec).unwrap_or_else(|| PathBuf::from("pki"));
    let store = Store::open(environment.disk.clone(), &dir, &*environment.clock)?;
    Ok((store, spec))
}

fn begin(init: &Init, environment: &Environment, screen: &mut Screen) -> Result<Outcome, Failure> {
    let (store, spec) = open(&init.place, environment)?;
    let of_spec = spec.as_ref().map(|spec| spec.name.clone());
    let name = init.name.clone().or(of_spec).unwrap_or_else(|| "etcd".to_owned());
    let made = store.create(&name)?;
    let what = if made { "created" } else { "kept" };
    screen.line(&format!("{what:8} {}", store.authority_file().display()));
    let Some(spec) = spec else { return Ok(Outcome::Done) };
    let mut hosts: Vec<&str> = Vec::new();
    for node in &spec.nodes {
        if !hosts.contains(&node.host.as_str()) {
            hosts.push(&node.host);
        }
    }
    for host in hosts {
        let order = IssueRequest {
            name: host.to_owned(),
            holder: Holder::Host,
            hosts: names_of_host(&spec, host).unwrap_or_default(),
            life: tls::authority::LEAF_LIFE,
            renew: false,
        };
        print(&store.issue(&order)?, screen);
    }
    Ok(Outcome::Done)
}

fn issued(
    issue: &Issue,
    environment: &Environment,
    screen: &mut Screen,
) -> Result<Outcome, Failure> {
    let (store, spec) = open(&issue.place, environment)?;
    let days = |days: u32| Duration::from_secs(u64::from(days) * 24 * 60 * 60);
    let Some(name) = &issue.holder else {
        return renewed(&store, issue.days.map(days), screen);
    };
    let holder = match issue.kind {
        Kind::Host => Holder::Host,
        Kind::Operator => Holder::Operator,
        Kind::Reader => Holder::Reader,
        Kind::Client => Holder::Client,
    };
    let mut hosts = issue.names.clone();
    if holder != Holder::Host && !hosts.is_empty() {
        return Err(Failure::new(USAGE, "--san applies only to host certificates"));
    }
    if let Some(spec) = spec.filter(|_| holder == Holder::Host) {
        let known = names_of_host(&spec, name).ok_or_else(|| {
            let known: Vec<&str> = spec.nodes.iter().map(|node| node.host.as_str()).collect();
            let text =
                format!("host {name:?} is not in the spec; its hosts are {}", known.join(", "));
            Failure::new(USAGE, text)
        })?;
        hosts.extend(known);
    }
    let order = IssueRequest {
        name: name.clone(),
        holder,
        hosts,
        life: issue.days.map_or(tls::authority::LEAF_LIFE, days),
        renew: issue.renew,
    };
    print(&store.issue(&order)?, screen);
    Ok(Outcome::Done)
}

/// Renews expiring certificates and prints where to copy them. After a failure, it still lists
/// those already renewed.
fn renewed(store: &Store, life: Option<Duration>, screen: &mut Screen) -> Result<Outcome, Failure> {
    let (mut done, mut failed) = (Vec::new(), None);
    for file in store.expiring()? {
        match store.renew(&file, life) {
            Ok(renewed) => done.push(renewed),
            Err(error) => {
                failed = Some(error);
                break;
            }
        }
    }
    print(&done, screen);
    for folder in store.folders_of(&done) {
        let (from, name) = (folder.path.display(), &folder.name);
        screen.line(&if folder.is_host {
            format!("copy     {from}/ to {name}, as hosts/{name}/ under its [tls] dir")
        } else {
            format!("copy     {from}/ to {name}")
        });
    }
    if store.folders_of(&done).iter().any(|folder| folder.is_host) {
        screen.line("on each host, chown the files to the user that the nodes run as");
    }
    if let Some(failed) = failed {
        return Err(failed.into());
    }
    if done.is_empty() {
        screen.line(
            "no certificate here expires soon; if a host still warns, copy its directory to it again",
        );
    }
    if let Some(warning) = store.authority_warning()? {
        screen.error(&warning);
    }
    Ok(Outcome::Done)
}

fn print(done: &[IssuedFile], screen: &mut Screen) {
    for IssuedFile { file, result } in done {
        let word = match result {
            IssueResult::Made => "created",
            IssueResult::Kept => "kept",
            IssueResult::Renewed => "renewed",
        };
        screen.line(&format!("{word:8} {}", file.display()));
    }
}

fn rotated(
    rotate: &Rotate,
    environment: &Environment,
    screen: &mut Screen,
) -> Result<Outcome, Failure> {
    let (store, _) = open(&rotate.place, environment)?;
    let (phase, next) = match rotate.step {
        Step::Trust => (
            RotationPhase::Trust,
            "copy each directory's ca.pem to its host, and restart any nodes that do not run \
             etcd-node, one at a time. Then run `etcd-manager pki rotate reissue --carried`",
        ),
        Step::Reissue => (
            RotationPhase::Reissue,
            "copy the directories to their hosts. Then run `etcd-manager pki rotate drop --carried`",
        ),
        Step::Drop => (
            RotationPhase::Drop,
            "copy each directory's ca.pem to its host, and restart any nodes that do not run etcd-node, one at a time",
        ),
    };
    let written = store.rotate(phase, rotate.carried)?;
    for file in &written {
        screen.line(&format!("written  {}", file.display()));
    }
    screen.line(if written.is_empty() { "nothing to do" } else { next });
    Ok(Outcome::Done)
}

fn shown(show: &Show, environment: &Environment, screen: &mut Screen) -> Result<Outcome, Failure> {
    let (store, _) = open(&show.place, environment)?;
    let shown = store.show()?;
    match show.output {
        Output::Json => {
            let text = serde_json::to_string_pretty(&shown);
            screen.line(&text.map_err(|error| Failure::failed(error.to_string()))?);
        }
        Output::Text => screen.print(&table(&shown)),
    }
    let bad = shown.certificates.iter().filter(|it| ["expired", "unusable"].contains(&it.state));
    match bad.count() {
        0 => Ok(Outcome::Done),
        count => Err(Failure::failed(format!("{count} certificates cannot be used"))),
    }
}

fn table(shown: &Shown) -> String {
    let mut rows = vec![HEADING.map(str::to_owned).to_vec()];
    rows.extend(shown.certificates.iter().map(|it| {
        let days = it.days_left.map_or_else(|| "-".to_owned(), |days| days.to_string());
        let names = if it.names.is_empty() { "-".to_owned() } else { it.names.join(",") };
        vec![it.file.clone(), it.subject.clone(), it.role.clone(), names, days, it.state.to_owned()]
    }));
    let mut text = base::table(&rows);
    for it in &shown.certificates {
        let said = match (it.state, &it.problem, &it.expires) {
            (_, Some(problem), _) => problem.clone(),
            ("expiring", _, Some(expires)) => {
                format!(
                    "expires {expires}; renew it with `etcd-manager pki issue --renew --expiring`"
                )
            }
            _ => continue,
        };
        writeln!(text, "warning: {}: {said}", it.file).unwrap_or_default();
    }
    let next = match shown.rotation {
        Some("trust") => "reissue",
        Some("reissue") => "drop",
        _ => return text,
    };
    format!("{text}a CA rotation is in progress; the next phase is `pki rotate {next}`\n")
}
