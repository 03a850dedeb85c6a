//! `restore`: restores the cluster, or the keys under a prefix, from a backup, a snapshot or etcd's own history.

use std::{path::PathBuf, time::Duration};

use clap::Args;
use ops::{
    catalog::key_text::Prefix,
    outcome::{Failure, Outcome, USAGE},
    reporter::Output,
    restore::{KeySelection, RestoreRequest, restore, restore_by_endpoints},
};

use crate::{
    options::{
        BackupSourceArgs, RestorePointArgs, SshArgs, endpoints::EndpointArgs, output_format,
        parsed::Convert,
    },
    ui::Session,
};

#[derive(Debug, Args)]
pub(crate) struct Restore {
    #[command(flatten)]
    request: RestoreArgs,
    #[command(flatten)]
    endpoints: EndpointArgs,
}

#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "switches of the command line")]
struct RestoreArgs {
    #[command(flatten)]
    selector: RestorePointArgs,
    /// Restore from this path on this machine instead of a backup: an `etcdctl snapshot save` file,
    /// an `etcdctl backup` directory, or the data directory of a stopped member
    #[arg(long, value_name = "PATH", conflicts_with_all = ["id", "at", "revision", "from"])]
    from_snapshot: Option<PathBuf>,
    /// Write only the keys with this prefix back into the running cluster; nothing restarts. Requires --at, --revision, --id or
    /// --from-snapshot; with --endpoints and --from, the default is the latest backup. Refuses a state that is not recorded exactly. Write a byte
    /// as \xNN and a backslash as \\. Can be repeated
    #[arg(long, value_name = "PREFIX", value_parser = Prefix::parse)]
    #[arg(conflicts_with_all = ["no_backup", "again", "ssh", "confirm_lost"])]
    prefix: Vec<Prefix>,
    /// With --prefix: select only the key of that name, and no longer ones
    #[arg(long, requires = "prefix", conflicts_with_all = ["no_backup", "again", "ssh", "confirm_lost", "discard_v2_keys"])]
    #[arg(conflicts_with_all = ["v2_only", "unknown_lease_ttl", "trust_records", "skip_space_check"])]
    exact: bool,
    /// Like --prefix, for one Kubernetes namespace with its custom resources
    #[arg(long, value_name = "NAME")]
    #[arg(conflicts_with_all = ["no_backup", "again", "ssh", "confirm_lost", "discard_v2_keys"])]
    #[arg(conflicts_with_all = ["v2_only", "unknown_lease_ttl", "trust_records", "skip_space_check"])]
    namespace: Option<String>,
    /// With --prefix or --namespace: list every key that differs, before anything is written
    #[arg(long)]
    keys: bool,
    /// With --prefix or --namespace: also replace keys that have changed since
    #[arg(long, conflicts_with_all = ["no_backup", "again"])]
    overwrite: bool,
    /// Accept a --from-snapshot file without a correct checksum, such as a copy of member/snap/db
    #[arg(long, requires = "from_snapshot")]
    skip_hash_check: bool,
    /// Leave the cluster without keys, users and roles of API v2, even if it or the state has any. A cluster at 3.6 or
    /// later needs this if the state has any
    #[arg(long, conflicts_with = "prefix")]
    discard_v2_keys: bool,
    /// Accept a --from-snapshot directory that `etcdctl backup` made without --with-v3. The
    /// restored cluster has no v3 keys, users or roles
    #[arg(long, requires = "from_snapshot", conflicts_with_all = ["discard_v2_keys", "prefix"])]
    v2_only: bool,
    /// The TTL for leases whose own the deltas could not record [default: 1h]
    #[arg(long, value_name = "TIME", conflicts_with_all = ["prefix", "from_snapshot"], value_parser = lease_ttl)]
    unknown_lease_ttl: Option<i64>,
    /// Do not back up the current state first
    #[arg(long)]
    no_backup: bool,
    /// Restore even if the previous restore was of the same state
    #[arg(long)]
    again: bool,
    /// Confirm that no reachable host was reverted to an earlier state, such as a VM snapshot, and
    /// that members were changed only through etcd-manager. Pass it only if the command asks for it
    #[arg(long, conflicts_with = "prefix")]
    trust_records: bool,
    /// Start even if a host has less free disk space than the estimate. A host that runs short stops
    /// building its new data, and keeps the old
    #[arg(long, conflicts_with = "prefix")]
    skip_space_check: bool,
    /// Restore even if that disables authentication or brings back other users, roles or passwords. --yes does not
    /// imply this
    #[arg(long)]
    allow_weaker_auth: bool,
    /// Read the files and check that the restore is possible, and change nothing
    #[arg(long, conflicts_with = "confirm")]
    dry_run: bool,
    /// Confirm with the cluster's name instead of at a prompt
    #[arg(long, value_name = "NAME")]
    confirm: Option<String>,
    /// For a rebuild after `init --from`: confirm that all old hosts are wiped or permanently off.
    /// --yes does not imply this
    #[arg(long = "confirm-old-hosts-gone")]
    confirm_lost: bool,
    /// How long to follow the restore; it continues afterwards. With --prefix: stop writing after
    /// this long
    #[arg(long, value_name = "TIME", default_value = "15m", value_parser = humantime::parse_duration)]
    timeout: Duration,
    /// Output format
    #[arg(long, value_parser = output_format(), default_value = "text")]
    output: Output,
    #[command(flatten)]
    ssh: SshArgs,
    #[command(flatten)]
    source: BackupSourceArgs,
}

impl RestoreArgs {
    const fn is_partial(&self) -> bool {
        !self.prefix.is_empty() || self.namespace.is_some()
    }
}

/// Parses a TTL into seconds.
fn lease_ttl(text: &str) -> Result<i64, String> {
    let ttl = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    let seconds =
        i64::try_from(ttl.as_secs()).ok().filter(|it| (1..backup::UNKNOWN_TTL).contains(it));
    seconds.ok_or_else(|| "a TTL must be between 1s and 285 years, for example 10m".to_owned())
}

impl Convert for RestoreArgs {
    type Target = RestoreRequest;

    fn convert(self) -> RestoreRequest {
        let is_partial = self.is_partial();
        let selection = KeySelection {
            prefixes: self.prefix,
            is_exact: self.exact,
            namespace: self.namespace,
            lists_keys: self.keys,
        };
        RestoreRequest {
            selector: self.selector.convert(),
            from_snapshot: self.from_snapshot,
            prefix: is_partial.then_some(selection),
            overwrite: self.overwrite,
            skip_hash_check: self.skip_hash_check,
            discard_v2_keys: self.discard_v2_keys,
            v2_only: self.v2_only,
            unknown_lease_ttl: self.unknown_lease_ttl.unwrap_or(backup::SUBSTITUTE_TTL),
            no_backup: self.no_backup,
            again: self.again,
            trust_records: self.trust_records,
            skip_space_check: self.skip_space_check,
            allow_weaker_auth: self.allow_weaker_auth,
            dry_run: self.dry_run,
            confirm: self.confirm,
            confirm_lost: self.confirm_lost,
            ssh: self.ssh.convert(),
            timeout: self.timeout,
            output: self.output,
            source: self.source.convert(),
        }
    }
}

pub(crate) async fn run(arguments: Restore, session: &mut Session) -> Result<Outcome, Failure> {
    let request = arguments.request;
    if (request.overwrite || request.keys) && !request.is_partial() {
        return Err(Failure::new(USAGE, "--keys or --overwrite needs --prefix or --namespace"));
    }
    let request = request.convert();
    match arguments.endpoints.options(&request.source.agent_options.tls)? {
        Some(options) => Box::pin(restore_by_endpoints(&options, &request, session)).await,
        None => restore(&request, session).await,
    }
}
