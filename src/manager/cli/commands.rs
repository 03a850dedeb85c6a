//! The commands, one module each. A module defines its options and a `run` function, and imports no
//! other command.

mod adopt;
mod agent;
mod apply;
mod archives;
mod backup;
mod check;
mod clients;
mod context;
mod control;
mod ctl;
mod dashboard;
mod defrag;
mod destroy;
mod doctor;
mod drain;
mod edit;
mod eject;
mod endpoints;
mod env;
mod events;
mod explain;
mod flags;
mod history;
mod init;
mod join;
mod leader;
mod logs;
mod member;
mod migrate;
mod migrate_v2;
mod offboard;
mod pause;
pub(crate) mod pki;
mod plan;
pub(crate) mod probe;
mod readdress;
mod recover;
mod report;
mod rescue;
mod restart;
mod restore;
mod resume;
mod spec;
mod start;
pub(crate) mod status;
mod stop;
mod support_bundle;
mod token;
mod top;
mod uninstall;
mod user;
mod version;

use clap::{FromArgMatches, Subcommand};
use futures::future::LocalBoxFuture;
use ops::outcome::{Failure, Outcome, USAGE};

use crate::ui::Session;

/// The headings of the top-level help, and their commands.
pub(crate) const GROUPS: [(&str, &[&str]); 6] = [
    (
        "Set up",
        &["init", "join", "token", "adopt", "migrate", "context", "pki", "eject", "uninstall"],
    ),
    (
        "Change",
        &[
            "plan",
            "apply",
            "edit",
            "check",
            "spec",
            "member",
            "user",
            "offboard",
            "migrate-v2",
            "destroy",
        ],
    ),
    (
        "Operate",
        &["start", "stop", "restart", "drain", "undrain", "leader", "pause", "resume", "defrag"],
    ),
    (
        "Observe",
        &["status", "top", "dashboard", "clients", "events", "logs", "doctor", "support-bundle"],
    ),
    (
        "Protect",
        &[
            "backup",
            "history",
            "restore",
            "recover",
            "rescue",
            "readdress",
            "report",
            "control",
            "archives",
        ],
    ),
    ("Other", &["ctl", "endpoints", "env", "flags", "explain", "agent", "version", "help"]),
];

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Write the spec of a new cluster, with its CA, your credentials and a join token per host
    ///
    /// The spec has production defaults: TLS with automatic renewal, hourly verified backups, space
    /// maintenance and metrics. The CA is created in the directory `pki` next to it. No host is
    /// contacted and no file is overwritten, so it is safe to run this again.
    ///
    /// The cluster is added to your contexts file, and becomes the current context.
    ///
    /// See docs/handbook/three-hosts.md, or docs/handbook/first-cluster.md for a trial on one machine.
    Init(init::Init),
    /// Prepare this machine as a host of a cluster, using a join token
    ///
    /// Creates the nodes' user, writes agent.toml and starts the service. The agent then waits until
    /// `apply` on the workstation enrols it. It is safe to run this again. See
    /// docs/hosts/join.md.
    Join(join::Join),
    /// Print a new join token for a host
    ///
    /// The token is for one host, expires, and is useless once that host is enrolled.
    Token(token::NewToken),
    /// Create or update the cluster to match the spec
    ///
    /// If all nodes are on this machine and no agent is running, starts one.
    Apply(apply::Apply),
    /// Take over a running cluster: generate its spec and supervise its processes
    ///
    /// Data, membership and processes are not changed. An init script or unit that starts etcd at
    /// boot is changed to start the agent instead, and a copy of the original is kept. See
    /// docs/start/adopt.md.
    Adopt(adopt::Adopt),
    /// Move the data of a cluster that cannot be adopted into a new cluster
    ///
    /// Only reads from the source. Copies a snapshot and follows later changes. The new cluster opens
    /// once you confirm that writers are stopped, and the source no longer changes. Run the same
    /// command to resume after an interruption. See docs/start/migrate.md.
    Migrate(migrate::Migrate),
    /// Copy the API v2 keys into v3, and optionally delete them
    ///
    /// Includes hidden keys, and turns TTLs into leases. An existing v3 key that differs stops the
    /// copy. The command can be repeated at any time. See docs/start/migrate-v2.md.
    #[command(name = "migrate-v2")]
    MigrateV2(migrate_v2::MigrateV2),
    /// Show the steps that `apply` would take, without changing anything
    Plan(plan::Plan),
    /// Validate a spec file or an agent.toml
    Check(check::Check),
    /// Explain an error or problem code, or print a docs/ page of the manual
    Explain(explain::Explain),
    /// Print the applied spec, or an earlier revision
    Spec(spec::Spec),
    /// Change the applied spec in an editor, review the plan and apply it
    ///
    /// Uses $VISUAL, else $EDITOR, else vi. An edit that is not applied is kept in a file. See
    /// docs/commands/confirmations.md.
    Edit(edit::Edit),
    /// Show members, roles and health
    Status(status::Status),
    /// Show a live, full-screen view of health, activity, load and backups
    ///
    /// Keys open a member's log, the plan and the events; press ? for a list. Nothing is changed.
    /// `status --watch` is the plain-text equivalent. See docs/monitoring/top.md.
    Top(top::Top),
    /// Serve a read-only web page with health, charts, restorable points and events
    ///
    /// Listens on 127.0.0.1 and prints a URL with a random token. The page shows what your
    /// credentials can read, so keep the URL private. See docs/monitoring/dashboard.md.
    Dashboard(dashboard::Dashboard),
    /// List clients by user and address, the busiest first
    ///
    /// Shows their connections, watches, requests and bytes; with stock etcd, only connections. Exits
    /// with status 4 if the list is incomplete. See docs/monitoring/clients.md.
    Clients(clients::Clients),
    /// Check ports, clocks, disks, permissions, certificates, backups and settings
    ///
    /// Checks every host of the cluster, and prints a remedy for each finding. Works without a
    /// quorum, before the first apply, and on this host without an agent. Exits with status 1 if a
    /// check finds a problem. See docs/operations/doctor.md.
    Doctor(doctor::Doctor),
    /// Write an archive of status, checks, events, logs and configuration for a bug report
    ///
    /// Keys, passwords, credentials and stored values are left out. An existing file is never
    /// overwritten. See docs/operations/doctor.md.
    SupportBundle(support_bundle::SupportBundle),
    /// Save the addresses and credentials of clusters, and switch between them
    ///
    /// With a context, commands need no spec file and no certificate options. See
    /// docs/commands/contexts.md.
    Context(context::ContextCommand),
    /// Print a node's environment variables
    Env(env::Env),
    /// Print a node's settings as an etcd command line
    Flags(flags::Flags),
    /// Print a node's log
    Logs(logs::Logs),
    /// Restart one node, or all in turn; leadership is transferred before the leader restarts
    Restart(restart::Restart),
    /// Transfer etcd's leadership
    Leader(leader::Leader),
    /// Stop nodes gracefully, the leader last; membership and data are kept
    Stop(stop::Stop),
    /// Start stopped nodes
    Start(start::Start),
    /// Stop a host's nodes for maintenance, one host at a time
    ///
    /// Waits until no other host is drained and all other voters are healthy. Then transfers
    /// leadership and stops the nodes. If the other hosts are too few for a quorum, asks for
    /// confirmation or requires --yes. See docs/handbook/patching.md.
    Drain(drain::Drain),
    /// Start a drained host's nodes, and wait until they have caught up
    Undrain(drain::Undrain),
    /// Pause cluster changes; crashed nodes are still restarted
    ///
    /// The current step finishes first. `plan` and `status` keep working, and a crashed node is
    /// restarted with its previous settings. An `apply` is recorded and runs after `resume`.
    /// `stop`, `start` and `restart` are refused.
    Pause(pause::Pause),
    /// Resume cluster changes, including any applied during the pause
    Resume(resume::Resume),
    /// Show the agents' decisions, with their reasons and results
    Events(events::Events),
    /// Print the environment variables that connect etcdctl to the cluster
    Endpoints(endpoints::Endpoints),
    /// Run etcdctl with the cluster's endpoints and credentials
    ///
    /// The options below must come first; everything after them goes to etcdctl. `ctl help` lists
    /// its commands. Exits with etcdctl's status. See docs/etcd-node/etcdctl.md.
    Ctl(ctl::Ctl),
    /// List, add, remove, replace or move nodes
    ///
    /// A change edits the spec file, preserving its comments, and applies it.
    Member(member::Members),
    /// List, add or remove the etcd users of applications
    ///
    /// A change edits the spec file and applies it. See docs/handbook/applications.md.
    User(user::Users),
    /// Remove a colleague, and replace every secret that they could have known
    ///
    /// Revokes their certificates and removes their etcd user. Then replaces the offline key, the
    /// hosts' backup key, the store's credentials, the CA and the applications' credentials, and
    /// runs a drill. Exits with status 6 where you must act, and prints how to continue. See
    /// docs/handbook/colleagues.md.
    Offboard(offboard::Offboard),
    /// Move the cluster to new addresses after its hosts have lost the old ones
    ///
    /// Write the new addresses into the spec first. Reaches every host over SSH, issues certificates
    /// and keeps the data. Refused while an old address answers. Run the same command to resume after
    /// an interruption. See docs/changes/addresses.md.
    Readdress(readdress::Readdress),
    /// Stop all nodes permanently and archive their data
    ///
    /// Asks you to type the cluster's name. No data is deleted; use `archives purge` for that. The
    /// manager never starts this cluster again, and the next `apply` creates a new one.
    Destroy(destroy::Destroy),
    /// Leave the cluster running under plain systemd units, without the manager
    ///
    /// Needs a healthy cluster on stock etcd. Restarts one member at a time, and resumes if it is run
    /// again. See docs/handbook/leaving.md.
    Eject(eject::Eject),
    /// Remove the programs, service and keys from hosts that have left their cluster
    ///
    /// Refuses a host that is still a member. Lists its steps and asks for confirmation. Data,
    /// archives and backups are kept. See docs/hosts/ssh.md.
    Uninstall(uninstall::Uninstall),
    /// Recover from permanent loss of quorum
    ///
    /// Shows the state of each voter, which log the recovered cluster would start from, and how
    /// much data may be lost. Then asks you to type the cluster's name. See docs/handbook/disasters.md#most-hosts-are-lost.
    Recover(recover::Recover),
    /// Manage the control group, which the agents form among themselves
    Control(control::Control),
    /// Print the report of a recovery or restore: timeline, decision, data loss and archives
    Report(report::Report),
    /// Create, list, verify and export backups
    ///
    /// If the spec has a `[backup]` section, the agents create backups automatically. See
    /// docs/handbook/backups.md.
    Backup(backup::Backup),
    /// Show what changed in a key or under a prefix, and how to undo it
    ///
    /// Reads etcd's own history, which reaches back to the last compaction, so it needs no backup.
    /// Changes nothing, and prints values only with --values. See docs/backups/history.md.
    History(Box<history::History>),
    /// Restore the cluster from a backup or to a point in time
    ///
    /// Works on a running cluster and on one that has lost all its data. Shows the state that will
    /// be restored and asks you to type the cluster's name. The current data directories are
    /// archived. See docs/handbook/restore.md.
    ///
    /// With --prefix, only those keys are written back and the cluster keeps running. A --revision
    /// that no backup has is read from etcd's own history. See
    /// docs/handbook/restore.md#undo-a-deletion.
    Restore(Box<restore::Restore>),
    /// Save the data of an etcd that no longer starts and has no backup
    ///
    /// Explains the damage, and writes a tested snapshot from what is left of the database and the
    /// log. Needs no spec or agent, and never changes a source. Exits with status 11 if the result
    /// is partial, and 12 if nothing is usable. See docs/handbook/rescue.md.
    Rescue(rescue::Rescue),
    /// Defragment the members to reclaim disk space
    ///
    /// Handles one member at a time, the leader last. If the space quota was exhausted, then clears
    /// the NOSPACE alarm and tests a write on each member. See docs/handbook/full-database.md.
    Defrag(defrag::Defrag),
    /// List or delete archived data directories
    Archives(archives::Archives),
    /// Run the agent in the foreground
    ///
    /// SIGTERM and SIGINT stop the agent and leave the nodes running. SIGUSR1 first stops this
    /// host's nodes gracefully. Under systemd, the agent reports readiness and node status, and
    /// notifies the watchdog.
    Agent(agent::Agent),
    /// Create and manage TLS certificates
    ///
    /// The PKI directory holds the CA, one directory to copy to each host, and one for each user.
    /// See docs/pki.md.
    Pki(pki::Pki),
    /// Print the versions of this program and of the cluster's agents and nodes
    Version(version::Version),
}

pub(crate) async fn dispatch(command: Command, session: &mut Session) -> Result<Outcome, Failure> {
    let environment = &*session.environment();
    match command {
        Command::Init(it) => Box::pin(init::run(&it, session)).await,
        Command::Join(it) => Box::pin(join::run(&it, session)).await,
        Command::Token(it) => Box::pin(token::run(&it, session)).await,
        Command::Apply(it) => apply::run(&it, session).await,
        Command::Adopt(it) => adopt::run(&it, session).await,
        Command::Migrate(it) => Box::pin(migrate::run(it, session)).await,
        Command::MigrateV2(it) => Box::pin(migrate_v2::run(it, session)).await,
        Command::Rescue(it) => Box::pin(rescue::run(it, session)).await,
        Command::Plan(it) => plan::run(&it, session).await,
        Command::Check(it) => check::run(&it, session),
        Command::Explain(it) => explain::run(&it, &environment.manual, session),
        Command::Spec(it) => spec::run(&it, session).await,
        Command::Edit(it) => Box::pin(edit::run(&it, session)).await,
        Command::Status(it) => status::run(&it, session).await,
        Command::Clients(it) => Box::pin(clients::run(&it, session)).await,
        Command::Top(it) => Box::pin(top::run(&it, session)).await,
        Command::Dashboard(it) => Box::pin(dashboard::run(&it, session)).await,
        Command::Doctor(it) => doctor::run(&it, session).await,
        Command::SupportBundle(it) => support_bundle::run(&it, session).await,
        Command::Context(it) => context::run(&it, session).await,
        Command::Env(it) => env::run(&it, session).await,
        Command::Flags(it) => flags::run(&it, session).await,
        Command::Logs(it) => logs::run(&it, session).await,
        Command::Restart(it) => restart::run(&it, session).await,
        Command::Leader(it) => leader::run(&it, session).await,
        Command::Stop(it) => stop::run(&it, session).await,
        Command::Start(it) => start::run(&it, session).await,
        Command::Drain(it) => Box::pin(drain::run(&it, session)).await,
        Command::Undrain(it) => Box::pin(drain::undrain(&it, session)).await,
        Command::Pause(it) => pause::run(&it, session).await,
        Command::Resume(it) => resume::run(&it, session).await,
        Command::Events(it) => events::run(&it, session).await,
        Command::Endpoints(it) => endpoints::run(&it, session).await,
        Command::Ctl(it) => ctl::run(&it, session).await,
        Command::Member(it) => Box::pin(member::run(it, session)).await,
        Command::User(it) => Box::pin(user::run(&it, session)).await,
        Command::Offboard(it) => Box::pin(offboard::run(&it, run_step, session)).await,
        Command::Readdress(it) => Box::pin(readdress::run(&it, session)).await,
        Command::Destroy(it) => destroy::run(&it, session).await,
        Command::Eject(it) => Box::pin(eject::run(&it, session)).await,
        Command::Uninstall(it) => Box::pin(uninstall::run(it, session)).await,
        Command::Recover(it) => recover::run(&it, session).await,
        Command::Control(it) => Box::pin(control::run(&it, session)).await,
        Command::Report(it) => report::run(&it, session).await,
        Command::Backup(it) => backup::run(&it, session).await,
        Command::Restore(it) => Box::pin(restore::run(*it, session)).await,
        Command::History(it) => Box::pin(history::run(&it, session)).await,
        Command::Defrag(it) => defrag::run(&it, session).await,
        Command::Archives(it) => archives::run(&it, session).await,
        Command::Agent(it) if it.instead.check => agent::check(&it, session),
        Command::Agent(it) => agent::run(&it, environment).await,
        Command::Pki(it) => pki::run(&it, session).await,
        Command::Version(it) => version::run(&it, session).await,
    }
}

/// Runs a command line, without the program's name, as a step of another command.
fn run_step<'a>(
    words: Vec<String>,
    session: &'a mut Session,
) -> LocalBoxFuture<'a, Result<Outcome, Failure>> {
    Box::pin(async move {
        let program = Command::augment_subcommands(clap::Command::new("etcd-manager"));
        let matches = program.no_binary_name(true).try_get_matches_from(words);
        let command = matches.and_then(|it| Command::from_arg_matches(&it));
        let command = command.map_err(|error| Failure::new(USAGE, error.to_string()))?;
        Box::pin(dispatch(command, session)).await
    })
}
