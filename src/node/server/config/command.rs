//! A clap description of the command line, generated from the flag table. It serves only the man
//! page and completions; `base::flags` does the real parsing, by Go's rules.

use base::flags::{self, Flag, Kind};
use clap::{Arg, ArgAction, ValueHint, builder::PossibleValuesParser};

use super::{
    disposition::{self, Disposition},
    help::other_names,
};

const INSPECT: &str = "Report the contents and integrity of a stopped member's data directory";
const RESTORE: &str =
    "Create the data directory for one member of a new cluster from a backup or a stopped member";
const CONVERT: &str = "Convert the data directory of a stopped stock etcd for etcd-node";
const EXPORT: &str = "Convert the data directory of a stopped etcd-node for stock etcd";
const IMAGE: &str = "Write a stopped member's complete state to a backup file";

/// Describes all flags by section, and the offline subcommands.
#[must_use]
pub fn command() -> clap::Command {
    clap::Command::new("etcd-node")
        .version(env!("CARGO_PKG_VERSION"))
        .about("A member of an etcd cluster")
        .long_about(
            "A member of an etcd cluster, with the ports and files of etcd 3.5 and the flags of etcd 3.5 to 3.7.\n\n\
             Each flag has an environment variable: --data-dir is ETCD_DATA_DIR; the flag takes \
             precedence. With --config-file, all settings come from that YAML file.",
        )
        .override_usage(
            "etcd-node [flags]\netcd-node --config-file FILE\netcd-node inspect [--json] [--wal-dir DIR] [--hash-at REVISION | --skip-keys] DATA-DIR\netcd-node restore [flags] BACKUP\netcd-node image --data-dir DIR --end TERM/INDEX --out FILE\netcd-node v2-keys --data-dir DIR [flags]\netcd-node convert --data-dir DIR [flags]\netcd-node export --data-dir DIR [flags]",
        )
        .disable_version_flag(true)
        .disable_help_subcommand(true)
        .subcommand(inspect())
        .subcommand(restore())
        .subcommand(image())
        .subcommand(v2_keys())
        .subcommand(convert())
        .subcommand(in_place("export", EXPORT).arg(value("for-etcd", "VERSION", "Fail unless this version of etcd can run in the cluster")))
        .args(flags::of_ours().into_iter().map(argument))
}

fn convert() -> clap::Command {
    in_place("convert", CONVERT)
        .arg(switch("all-members-stopped", "Confirm that no member runs etcd 3.3 any more"))
        .arg(value("quota-backend-bytes", "BYTES", "Fail if the database grows beyond this quota"))
}

fn inspect() -> clap::Command {
    clap::Command::new("inspect")
        .about(INSPECT)
        .long_about(format!("{INSPECT}, without modifying it."))
        .arg(switch("json", "Print one JSON object instead of a table"))
        .arg(
            Arg::new("wal-dir")
                .long("wal-dir")
                .value_name("DIR")
                .value_hint(ValueHint::DirPath)
                .help("The WAL directory (default: DATA-DIR/member/wal)"),
        )
        .arg(
            Arg::new("hash-at")
                .long("hash-at")
                .value_name("REVISION")
                .help("Also compute the hash of the keys at this revision, as HashKV does"),
        )
        .arg(Arg::new("skip-keys").long("skip-keys").action(ArgAction::SetTrue).help(
            "Read only the log and the database's metadata, so damage among the keys is not found",
        ))
        .arg(
            Arg::new("data-dir")
                .value_name("DATA-DIR")
                .required(true)
                .value_hint(ValueHint::DirPath)
                .help("The data directory of a stopped member"),
        )
}

fn restore() -> clap::Command {
    clap::Command::new("restore")
        .about(RESTORE)
        .long_about(format!(
            "{RESTORE} of any etcd 3. Run it once for each member, with the same SOURCE, --initial-cluster and \
             --initial-cluster-token."
        ))
        .arg(value("name", "NAME", "Name of the member").default_value("default"))
        .arg(directory("data-dir", "The directory to create, which must be empty or not exist (default: NAME.etcd)"))
        .arg(directory("wal-dir", "The WAL directory, if it is not inside the data directory; must not exist"))
        .arg(
            value("initial-cluster", "NAME=URL,...", "All members of the new cluster")
                .default_value("default=http://localhost:2380"),
        )
        .arg(
            value("initial-cluster-token", "TEXT", "Distinguishes the new cluster from the old one")
                .default_value("etcd-cluster"),
        )
        .arg(
            value("initial-advertise-peer-urls", "URLS", "The peer URLs of this member")
                .default_value("http://localhost:2380"),
        )
        .arg(value("for-etcd", "VERSION", "Create the directory for stock etcd of this version, 3.3 to 3.7"))
        .arg(value("etcd-version", "VERSION", "The version of the new cluster: 3.5, 3.6 or 3.7"))
        .arg(directory("source-wal-dir", "The WAL directory of the stopped member, if it is not inside its data directory"))
        .arg(switch("skip-hash-check", "Accept a file without a trailing checksum"))
        .arg(value("import-cache", "FILE", "Share one import between restores of the same backup on this machine"))
        .arg(switch("unsafe-no-fsync", "Do not sync the store and the log; only for a test member"))
        .arg(value("bump-revision", "NUMBER", "Raise the revision; needs --mark-compacted"))
        .arg(switch("mark-compacted", "Mark all earlier revisions as compacted; needs --bump-revision"))
        .arg(switch("discard-v2-keys", "Leave out the keys, users and roles of API v2"))
        .arg(switch("disable-auth", "Turn v3 authentication off, and keep the users and roles"))
        .arg(switch("clear-alarms", "Remove the old cluster's NOSPACE and CORRUPT alarms"))
        .arg(value("source-member", "ID", "With --clear-alarms: fail if a CORRUPT alarm names this member"))
        .arg(value("bump-index", "NUMBER", "Raise the first raft index, so that stock etcd rejects old auth tokens at once"))
        .arg(
            Arg::new("source")
                .value_name("SOURCE")
                .required(true)
                .value_hint(ValueHint::AnyPath)
                .help("A backup from etcdctl snapshot save, or the data directory of a stopped member"),
        )
}

fn image() -> clap::Command {
    clap::Command::new("image")
        .about(IMAGE)
        .long_about(format!(
            "{IMAGE}, including uncommitted log entries. The data directory is not modified. Prints the \
             file's SHA-256, size and revision as JSON."
        ))
        .arg(directory("data-dir", "The data directory of a stopped member").required(true))
        .arg(directory("wal-dir", "The WAL directory, if it is not inside the data directory"))
        .arg(value("end", "TERM/INDEX", "The expected last log entry; fail if the log ends elsewhere"))
        .arg(value("until-revision", "N", "Omit uncommitted entries that would exceed this revision"))
        .arg(
            value("out", "FILE", "The file to create or replace")
                .required(true)
                .value_hint(ValueHint::FilePath),
        )
}

fn v2_keys() -> clap::Command {
    clap::Command::new("v2-keys")
        .about(
            "Print the API v2 keys of a stopped or running member as JSON, including hidden keys",
        )
        .arg(directory("data-dir", "The member's data directory").required(true))
        .arg(directory("wal-dir", "The WAL directory, if it is not inside the data directory"))
        .arg(value(
            "commit",
            "TERM/INDEX",
            "The raft term and index that the running member reports",
        ))
}

fn in_place(name: &'static str, about: &'static str) -> clap::Command {
    clap::Command::new(name)
        .about(about)
        .long_about(format!("{about}, in place. The member keeps its ID, its log and its vote."))
        .arg(directory("data-dir", "The data directory of a stopped member").required(true))
        .arg(directory("wal-dir", "The WAL directory, if it is not inside the data directory"))
}

fn directory(name: &'static str, help: &'static str) -> Arg {
    value(name, "DIR", help).value_hint(ValueHint::DirPath)
}

fn value(name: &'static str, of: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).value_name(of).help(help)
}

fn switch(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).action(ArgAction::SetTrue).help(help)
}

fn argument(flag: &'static Flag) -> Arg {
    let remark = match disposition::of(flag.name) {
        Disposition::Served => String::new(),
        Disposition::NoEffect(reason) => format!(" (no effect: {reason})"),
        Disposition::Refused(reason) => format!(" (refused: {reason})"),
    };
    let mut argument = Arg::new(flag.name)
        .long(flag.name)
        .visible_aliases(other_names(flag))
        .help_heading(flag.section.title())
        .help(format!("{}{remark}", flag.help));
    if !flag.default.is_empty() {
        argument = argument.default_value(flag.default);
    }
    match flag.kind {
        Kind::Bool => argument
            .num_args(0..=1)
            .require_equals(true)
            .value_name("true|false")
            .default_missing_value("true")
            .hide_possible_values(true)
            .value_parser(PossibleValuesParser::new(["true", "false"])),
        Kind::OneOf(words) => {
            argument.value_name("WORD").value_parser(PossibleValuesParser::new(words))
        }
        Kind::Path => argument.value_name("PATH").value_hint(ValueHint::AnyPath),
        Kind::Integer { .. } => argument.value_name("NUMBER"),
        Kind::Duration => argument.value_name("TIME"),
        Kind::Text => argument.value_name("TEXT"),
        Kind::Urls => argument.value_name("URLS"),
        Kind::Members => argument.value_name("NAME=URL,..."),
        Kind::List => argument.value_name("LIST"),
        Kind::Retention => argument.value_name("NUMBER|TIME"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_describes_every_flag_of_the_table_and_no_other() {
        let command = command();
        command.clone().debug_assert();
        let described: Vec<&str> = command.get_arguments().filter_map(Arg::get_long).collect();
        let table: Vec<&str> = flags::of_ours().iter().map(|flag| flag.name).collect();
        assert_eq!(described, table);
    }

    #[test]
    fn it_describes_the_options_of_each_commands_own_help_and_no_others() {
        use std::collections::BTreeSet;
        let described = command();
        for (name, usage) in [
            ("inspect", datadir::inspect::command::USAGE),
            ("restore", crate::restore::command::USAGE),
            ("convert", crate::convert::CONVERT_USAGE),
            ("export", crate::convert::EXPORT_USAGE),
            ("image", datadir::image::command::USAGE),
            ("v2-keys", datadir::v2_keys::command::USAGE),
        ] {
            let command = described.find_subcommand(name).unwrap();
            let longs = command.get_arguments().filter_map(Arg::get_long);
            let of_pages: BTreeSet<String> = longs.map(|long| format!("--{long}")).collect();
            let words = usage
                .split(|letter: char| !(letter.is_ascii_alphanumeric() || letter == '-'))
                .filter(|word| word.len() > 2 && word.starts_with("--"));
            let of_help: BTreeSet<String> = words.map(str::to_owned).collect();
            assert_eq!(of_pages, of_help, "{name}");
        }
    }
}
