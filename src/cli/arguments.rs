//! The list of commands; each has its options where it is carried out. docs/cli.md is made of this help: `UPDATE_EXPECT=1` rewrites it.

#[cfg(test)]
mod tests;

use clap::{CommandFactory, Parser, Subcommand};

use crate::{
    adopt, archives, backups, control, defrag, destroy, events,
    logs::Logs,
    member,
    pki::Pki,
    recover,
    requests::{Apply, Check, Pause, Plan, Restart, Resume, Spec, Start, Status, Stop},
    restore,
    run_agent::Agent,
    variables::{self, Env, Flags},
};

/// Runs etcd clusters on plain hosts from one TOML spec.
#[derive(Debug, Parser)]
#[command(name = "etcd-manager", version = ::control::BUILD, max_term_width = 100)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The command line as clap sees it, for help pages and completions.
#[must_use]
pub fn command() -> clap::Command {
    Arguments::command()
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Make the cluster what the spec says; starts the agent if none runs
    Apply(Apply),
    /// Take over a cluster that runs already: write its spec, and supervise its processes as they run
    ///
    /// Data, members and processes stay as they are. A script that starts etcd at boot starts the agent instead, and a copy of it is
    /// kept. docs/operations/adopt.md
    Adopt(adopt::Adopt),
    /// Show what apply would do, and change nothing
    Plan(Plan),
    /// Check a spec file, and do nothing else
    Check(Check),
    /// Print the spec that is in force, as it was applied
    Spec(Spec),
    /// Show members, roles and health
    Status(Status),
    /// Print the environment a node is started with
    Env(Env),
    /// Print the command line that says the same as the environment
    Flags(Flags),
    /// Print what a node says
    Logs(Logs),
    /// Restart one node, handing leadership over first
    Restart(Restart),
    /// Stop nodes gracefully, the leader last; membership and data stay
    Stop(Stop),
    /// Start stopped nodes
    Start(Start),
    /// Have nothing changed until `resume`; nodes are supervised on
    ///
    /// The step under way is finished first. Plans and drift are shown on, and a node that crashes is restarted as it
    /// was. An apply is put on record and goes on after `resume`; stop, start and restart are refused.
    Pause(Pause),
    /// End a pause, and carry out what was put on record meanwhile
    Resume(Resume),
    /// Show what was decided, why, and what came of it
    Events(events::Events),
    /// Print how clients reach the cluster: the variables that etcdctl reads
    Endpoints(variables::Endpoints),
    /// Add, remove, replace or move a node: edits the spec, comments kept, and applies it
    Member(member::Member),
    /// End a cluster: stop all nodes and put their data into the archives
    ///
    /// Asks for the cluster's name. No data is deleted (`archives purge` does that), and nothing of the cluster is ever
    /// started again by the manager: the next apply forms another one.
    Destroy(destroy::Destroy),
    /// Bring a cluster back whose voters have lost so much that no quorum can come back
    ///
    /// Shows what each host would tell, which voters may still run, whose log the new lineage would begin with and what
    /// may be lost; then asks for the cluster's name. docs/recovery.md
    Recover(recover::Recover),
    /// Look after the group of agents itself
    Control(control::Control),
    /// Print the report of a recovery: timeline, evidence, decision, loss, archives
    Report(recover::Report),
    /// Take, list, verify and export backups
    ///
    /// With `[backup]` in the spec the agents take them by themselves. docs/backups.md
    Backup(backups::Backup),
    /// Put the cluster back to a backup
    ///
    /// It may serve, or have lost all of its data. Shows what it is put back to, and asks for the cluster's name. The data dirs
    /// of now go into archives. docs/backups.md
    ///
    /// With --prefix, only those keys are written back and the cluster keeps running. docs/operations/undo.md
    Restore(restore::Restore),
    /// Give the room back that databases do not use: followers first, then the leader
    ///
    /// One member after the other. Where the space quota was full, its alarm is lowered afterwards and a write is tried on each.
    /// docs/operations/full-quota.md
    Defrag(defrag::Defrag),
    /// List or delete data dirs that were put away
    Archives(archives::Archives),
    /// Run the agent in the foreground
    ///
    /// SIGTERM and SIGINT end it and leave the nodes running; SIGUSR1 stops the nodes of this host
    /// gracefully first. Where systemd started it, it says when it is ready, how its nodes are, and
    /// that it is alive.
    Agent(Agent),
    /// Make and look after certificates
    ///
    /// The folder holds the authority, a folder for each host to be carried there, and one for each
    /// person. docs/pki.md says where it lies and who signs.
    Pki(Pki),
}
