//! The list of commands. Each command's options are defined in the module that implements it.
//! docs/cli.md is generated from this help; run the tests with `UPDATE_EXPECT=1` to refresh it.

mod examples;

#[cfg(test)]
mod tests;

use clap::{CommandFactory, Parser, Subcommand};

use crate::{
    adopt,
    apply::{Apply, Plan},
    archives, backups, control, defrag, destroy, events,
    explain::Explain,
    logs::Logs,
    members,
    pki::Pki,
    recover,
    requests::{Check, Pause, Restart, Resume, Spec, Start, Stop},
    restore,
    run_agent::Agent,
    status::Status,
    variables::{self, Env, Flags},
};

/// Run and manage etcd clusters on plain hosts from one TOML file, the spec
#[derive(Debug, Parser)]
#[command(name = "etcd-manager", version = ::control::BUILD, max_term_width = 100)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    pub(crate) command: Command,
    /// Show internal details, such as the safety rules behind a plan's notes
    #[arg(short, long, global = true, display_order = 900)]
    pub(crate) verbose: bool,
    /// Do not ask for confirmation
    #[arg(long, global = true, display_order = 899)]
    pub(crate) yes: bool,
}

/// The complete command definition, for parsing, man pages and completions.
#[must_use]
pub fn command() -> clap::Command {
    examples::add_to(Arguments::command(), "")
}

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
    /// For a trial on one machine, see docs/first-cluster.md instead.
    Init(crate::init::Init),
    /// Prepare this machine as a host of a cluster, using a join token
    ///
    /// Creates the nodes' user, writes agent.toml and starts the service. The agent then waits until
    /// `apply` on the workstation enrols it. It is safe to run this again. See
    /// docs/operations/join.md.
    Join(crate::join::Join),
    /// Print a new join token for a host
    ///
    /// Run this on the machine that has the CA. The token is for one host, expires, and is useless
    /// once that host is enrolled.
    Token(crate::enrol::tokens::NewToken),
    /// Create or update the cluster to match the spec
    ///
    /// If all nodes are on this machine and no agent is running, starts one.
    Apply(Apply),
    /// Take over a running cluster: generate its spec and supervise its processes
    ///
    /// Data, membership and processes are not changed. An init script or unit that starts etcd at
    /// boot is changed to start the agent instead, and a copy of the original is kept. See
    /// docs/operations/adopt.md.
    Adopt(adopt::Adopt),
    /// Move the data of a cluster that cannot be adopted into a new cluster
    ///
    /// Only reads from the source. Copies a snapshot and follows later changes. The new cluster opens
    /// once you confirm that writers are stopped, and the source no longer changes. Run the same
    /// command to resume after an interruption. See docs/operations/migrate.md.
    Migrate(crate::migrate::Migrate),
    /// Copy the API v2 keys into v3, and optionally delete them
    ///
    /// Includes hidden keys, and turns TTLs into leases. An existing v3 key that differs stops the
    /// copy. The command can be repeated at any time. See docs/operations/migrate-v2.md.
    #[command(name = "migrate-v2")]
    MigrateV2(crate::migrate_v2::MigrateV2),
    /// Show the steps that `apply` would take, without changing anything
    Plan(Plan),
    /// Validate a spec file or an agent.toml
    Check(Check),
    /// Explain an error code, or list all codes
    Explain(Explain),
    /// Print the applied spec, or an earlier revision
    Spec(Spec),
    /// Change the applied spec in an editor, review the plan and apply it
    ///
    /// Uses $VISUAL, else $EDITOR, else vi. An edit that is not applied is kept in a file. See
    /// docs/operations/daily.md.
    Edit(crate::edit::Edit),
    /// Show members, roles and health
    Status(Status),
    /// Show a live, full-screen view of health, activity, load and backups
    ///
    /// Keys open a member's log, the plan and the events; press ? for a list. Nothing is changed.
    /// `status --watch` is the plain-text equivalent. See docs/operations/top.md.
    Top(crate::top::Top),
    /// Serve a read-only web page with health, charts, restorable points and events
    ///
    /// Listens on 127.0.0.1 and prints a URL with a random token. The page shows what your
    /// credentials can read, so keep the URL private. See docs/operations/dashboard.md.
    Dashboard(crate::dashboard::Dashboard),
    /// Check ports, clocks, disks, permissions, certificates, backups and settings
    ///
    /// Checks every host of the cluster, and prints a remedy for each finding. Works without a
    /// quorum, before the first apply, and on this host without an agent. Exits with status 1 if a
    /// check finds a problem. See docs/operations/doctor.md.
    Doctor(crate::doctor::Doctor),
    /// Write an archive of status, checks, events, logs and configuration for a bug report
    ///
    /// Keys, passwords, credentials and stored values are left out. An existing file is never
    /// overwritten. See docs/operations/doctor.md.
    SupportBundle(crate::support::SupportBundle),
    /// Save the addresses and credentials of clusters, and switch between them
    ///
    /// With a context, commands need no spec file and no certificate options. See
    /// docs/operations/contexts.md.
    Context(crate::context::command::ContextCommand),
    /// Print a node's environment variables
    Env(Env),
    /// Print a node's settings as an etcd command line
    Flags(Flags),
    /// Print a node's log
    Logs(Logs),
    /// Restart one node, or all in turn; leadership is transferred before the leader restarts
    Restart(Restart),
    /// Transfer etcd's leadership
    Leader(crate::leader::Leader),
    /// Stop nodes gracefully, the leader last; membership and data are kept
    Stop(Stop),
    /// Start stopped nodes
    Start(Start),
    /// Pause cluster changes; crashed nodes are still restarted
    ///
    /// The current step finishes first. `plan` and `status` keep working, and a crashed node is
    /// restarted with its previous settings. An `apply` is recorded and runs after `resume`.
    /// `stop`, `start` and `restart` are refused.
    Pause(Pause),
    /// Resume cluster changes, including any applied during the pause
    Resume(Resume),
    /// Show the agents' decisions, with their reasons and results
    Events(events::Events),
    /// Print the environment variables that connect etcdctl to the cluster
    Endpoints(variables::Endpoints),
    /// Run etcdctl with the cluster's endpoints and credentials
    ///
    /// The options below must come first; everything after them goes to etcdctl. `ctl help` lists
    /// its commands. Exits with etcdctl's status. See docs/etcdctl.md.
    Ctl(variables::etcdctl::Ctl),
    /// List, add, remove, replace or move nodes
    ///
    /// A change edits the spec file, preserving its comments, and applies it.
    Member(members::Members),
    /// Stop all nodes permanently and archive their data
    ///
    /// Asks you to type the cluster's name. No data is deleted; use `archives purge` for that. The
    /// manager never starts this cluster again, and the next `apply` creates a new one.
    Destroy(destroy::Destroy),
    /// Recover from permanent loss of quorum
    ///
    /// Shows the state of each voter, which log the recovered cluster would start from, and how
    /// much data may be lost. Then asks you to type the cluster's name. See docs/recovery.md.
    Recover(recover::Recover),
    /// Manage the control group, which the agents form among themselves
    Control(control::Control),
    /// Print the report of a recovery or restore: timeline, decision, data loss and archives
    Report(recover::Report),
    /// Create, list, verify and export backups
    ///
    /// If the spec has a `[backup]` section, the agents create backups automatically. See
    /// docs/backups.md.
    Backup(backups::Backup),
    /// Restore the cluster from a backup or to a point in time
    ///
    /// Works on a running cluster and on one that has lost all its data. Shows the state that will
    /// be restored and asks you to type the cluster's name. The current data directories are
    /// archived. See docs/backups.md.
    ///
    /// With --prefix, only those keys are written back and the cluster keeps running. See
    /// docs/operations/undo.md.
    Restore(restore::Restore),
    /// Defragment the members to reclaim disk space
    ///
    /// Handles one member at a time, the leader last. If the space quota was exhausted, then clears
    /// the NOSPACE alarm and tests a write on each member. See docs/operations/full-quota.md.
    Defrag(defrag::Defrag),
    /// List or delete archived data directories
    Archives(archives::Archives),
    /// Run the agent in the foreground
    ///
    /// SIGTERM and SIGINT stop the agent and leave the nodes running. SIGUSR1 first stops this
    /// host's nodes gracefully. Under systemd, the agent reports readiness and node status, and
    /// notifies the watchdog.
    Agent(Agent),
    /// Create and manage TLS certificates
    ///
    /// The PKI directory holds the CA, one directory to copy to each host, and one for each user.
    /// See docs/pki.md.
    Pki(Pki),
    /// Print the versions of this program and of the cluster's agents and nodes
    Version(crate::version::Version),
}
