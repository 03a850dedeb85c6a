//! Groups the options of the commands that have many, by the task that they serve.

use clap::{Arg, Command};

use crate::options::{CONNECTION, endpoints::UNMANAGED};

type Heading = (&'static str, &'static str);

const SSH: Heading =
    ("Set up hosts over SSH", "ssh programs replace-programs copy etcd-sha256 sudo-password-file");
const ADDRESSES: Heading = (
    "Addresses",
    "client-port peer-port metrics-port client-url peer-url listen-client-url listen-peer-url",
);

/// Each command's headings, with the long names of their options. Other options come first.
#[rustfmt::skip]
pub(super) const HEADINGS: &[(&str, &[Heading])] = &[
    ("restore", &[
        ("Choose the state", "id at revision from-snapshot skip-hash-check v2-only"),
        ("Find and decrypt backups, also for a staging copy", "from credentials-file offline-key"),
        ("Roll the cluster back", "no-backup again allow-weaker-auth discard-v2-keys unknown-lease-ttl trust-records skip-space-check"),
        ("Undo changes to some keys", "prefix namespace keys overwrite"),
        ("Rebuild a lost cluster", "confirm-old-hosts-gone ssh programs replace-programs copy etcd-sha256 sudo-password-file"),
    ]),
    ("recover", &[
        ("Say what is lost", "lost from-snapshot"),
        ("Run without a prompt", "yes confirm accept-loss"),
        ("Override a check", "trust-records skip-space-check allow-weaker-auth"),
    ]),
    ("adopt", &[("Connect to etcd", "endpoints trusted-ca-file user password-file"), SSH]),
    ("migrate", &[
        ("The source", "from from-cacert from-cert from-key from-user from-password-file from-data-dir from-wal-dir skip-hidden-v2-keys discard-v2-keys"),
        ("The cut-over", "writers-stopped follow settle allow-weaker-auth"),
    ]),
    ("plan", &[SSH]),
    ("apply", &[SSH]),
    ("member add", &[ADDRESSES, SSH]),
    ("member move", &[ADDRESSES, SSH]),
    ("control recover", &[SSH]),
    ("backup setup", &[SSH]),
    ("backup create", &[
        ("Store the backups of an unmanaged cluster", "to name job state-dir credentials-file key-file recipient include no-encryption allow-unconfirmed discard-v2-keys"),
        ("Prune the backups of an unmanaged cluster", "keep-last keep-hourly keep-daily keep-weekly keep-monthly"),
    ]),
    ("backup verify", &[("Run a drill on this machine", "from offline-key credentials-file max-age accept-loss from-snapshot")]),
    ("backup usage", &[("Read a backup instead of the cluster", "id since from from-snapshot credentials-file offline-key")]),
];

pub(super) fn add_to(program: Command) -> Command {
    HEADINGS.iter().fold(program, |program, (path, headings)| match path.split_once(' ') {
        Some((parent, name)) => {
            edit(program, parent, |it| edit(it, name, |it| group(it, headings)))
        }
        None => edit(program, path, |it| group(it, headings)),
    })
}

/// Unlike `mut_subcommand`, this keeps the order of the commands.
fn edit(mut parent: Command, name: &str, change: impl FnOnce(Command) -> Command) -> Command {
    if let Some(command) = parent.find_subcommand_mut(name) {
        *command = change(std::mem::take(command));
    }
    parent
}

/// clap prints the headings in the order of their first options, and `mut_arg` moves an option to the end.
fn group(mut command: Command, headings: &[Heading]) -> Command {
    for &(heading, names) in headings {
        let is_listed = |it: &Arg| names.split(' ').any(|name| it.get_long() == Some(name));
        command = move_under(command, heading, is_listed);
    }
    [UNMANAGED, CONNECTION].into_iter().fold(command, |command, heading| {
        move_under(command, heading, |it| it.get_help_heading() == Some(heading))
    })
}

fn move_under(command: Command, heading: &'static str, moves: impl Fn(&Arg) -> bool) -> Command {
    let ids = Vec::from_iter(
        command.get_arguments().filter(|it| moves(it)).map(|it| it.get_id().clone()),
    );
    ids.iter().fold(command, |command, id| command.mut_arg(id, |it| it.help_heading(heading)))
}
