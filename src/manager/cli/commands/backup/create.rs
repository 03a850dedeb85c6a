//! The arguments and the output of `backup create --endpoints`.

use std::{path::PathBuf, time::Duration};

use clap::{Args, value_parser};
use ops::{
    endpoints::EndpointOptions,
    outcome::{Failure, Outcome, USAGE},
    reporter::{Output, Reporter},
    unmanaged::{
        create::{CreateRequest, Created, create},
        service::Runner,
        snapshot::Omissions,
    },
};
use spec::Retention;

use crate::{
    options::endpoints::{ENDPOINTS, MANAGED_ONLY, UNMANAGED, variable},
    revisions::command_line,
    ui::{Session, Ui},
};

#[derive(Debug, Args)]
#[group(requires = ENDPOINTS, conflicts_with_all = MANAGED_ONLY)]
#[expect(clippy::struct_excessive_bools, reason = "switches of the command line")]
pub(super) struct DestinationArgs {
    /// Store the backup in a subdirectory of this directory or object store (s3://BUCKET/PREFIX)
    #[arg(long, value_name = "DIR|URL", help_heading = UNMANAGED)]
    to: Option<PathBuf>,
    /// The cluster's name in the backups [default: etcd]
    #[arg(long, value_name = "NAME", value_parser = cluster_name, help_heading = UNMANAGED)]
    name: Option<String>,
    /// A name for this schedule, with which it finds and prunes its own backups [default: the state
    /// directory and the --keep options identify it]
    #[arg(long, value_name = "NAME", value_parser = cluster_name, help_heading = UNMANAGED)]
    job: Option<String>,
    /// Directory for the test restore. Without --job, it must last between runs [default:
    /// ~/.local/state/etcd-manager]
    #[arg(long, value_name = "DIR", help_heading = UNMANAGED)]
    state_dir: Option<PathBuf>,
    /// Encrypt the backup with this key from `backup keygen`
    #[arg(long, value_name = "FILE", help_heading = UNMANAGED)]
    key_file: Option<PathBuf>,
    /// Encrypt the backup to this public key, so that this machine needs no private key; can be repeated
    #[arg(long, value_name = "KEY", help_heading = UNMANAGED)]
    recipient: Vec<String>,
    /// Store the backup in clear text, even in an object store, with the data of Kubernetes, or after
    /// encrypted backups
    #[arg(long, conflicts_with_all = ["key_file", "recipient", "include"], help_heading = UNMANAGED)]
    no_encryption: bool,
    /// Succeed and prune even if no second voter can confirm the data, as behind a proxy
    #[arg(long, help_heading = UNMANAGED)]
    allow_unconfirmed: bool,
    /// Leave out the keys of API v2
    #[arg(long, help_heading = UNMANAGED)]
    discard_v2_keys: bool,
    /// Store this small file or directory with the backup, such as /etc/kubernetes/pki; needs
    /// encryption, and can be repeated
    #[arg(long, value_name = "PATH", help_heading = UNMANAGED)]
    include: Vec<PathBuf>,
    /// File with the object store's credentials, region and endpoint [default: the environment]
    #[arg(long, value_name = "FILE", help_heading = UNMANAGED)]
    credentials_file: Option<PathBuf>,
    /// Keep the latest N backups. Without a --keep option, nothing is deleted
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..), help_heading = UNMANAGED)]
    keep_last: Option<u32>,
    /// Keep one backup for each of the latest N hours that have one
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..), help_heading = UNMANAGED)]
    keep_hourly: Option<u32>,
    /// Keep one backup for each of the latest N days that have one
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..), help_heading = UNMANAGED)]
    keep_daily: Option<u32>,
    /// Keep one backup for each of the latest N weeks that have one
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..), help_heading = UNMANAGED)]
    keep_weekly: Option<u32>,
    /// Keep one backup for each of the latest N months that have one
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..), help_heading = UNMANAGED)]
    keep_monthly: Option<u32>,
}

fn cluster_name(text: &str) -> Result<String, &'static str> {
    let is_valid = (1..=63).contains(&text.len())
        && text.chars().all(|it| it.is_ascii_alphanumeric() || "-_".contains(it));
    is_valid.then(|| text.to_owned()).ok_or("expected up to 63 letters, digits, - and _")
}

impl DestinationArgs {
    fn request(&self, endpoints: EndpointOptions) -> Result<CreateRequest, Failure> {
        // Not XDG_STATE_HOME, which cron would not share with a login shell.
        let default = || Some(PathBuf::from(variable("HOME")?).join(".local/state/etcd-manager"));
        let state_dir = self.state_dir.clone().or_else(default);
        let counts = [
            self.keep_last,
            self.keep_hourly,
            self.keep_daily,
            self.keep_weekly,
            self.keep_monthly,
        ];
        let [last, hourly, daily, weekly, monthly] = counts.map(Option::unwrap_or_default);
        let keep = Retention {
            last,
            hourly,
            daily,
            weekly,
            monthly,
            max_age: None,
            max_bytes: None,
            deltas: Duration::ZERO,
        };
        // systemd sets this from the unit's `StateDirectory`.
        let is_service =
            variable("STATE_DIRECTORY").is_some_and(|it| it == "/var/lib/etcd-manager-backup");
        let words = std::env::args_os().skip(1).map(|it| it.to_string_lossy().into_owned());
        Ok(CreateRequest {
            endpoints,
            to: self
                .to
                .clone()
                .ok_or_else(|| Failure::new(USAGE, "--endpoints needs --to DIR or --to URL"))?,
            name: self.name.as_deref().unwrap_or("etcd").to_owned(),
            state_dir: state_dir
                .ok_or_else(|| Failure::new(USAGE, "HOME is not set; pass --state-dir"))?,
            job: self.job.clone(),
            runner: if is_service { Runner::PackagedService } else { Runner::Other },
            recipients: self.recipient.clone(),
            no_encryption: self.no_encryption,
            omissions: Omissions {
                confirmation: self.allow_unconfirmed,
                v2_keys: self.discard_v2_keys,
            },
            include: self.include.clone(),
            key_file: self.key_file.clone(),
            credentials_file: self.credentials_file.clone(),
            keep: counts.iter().any(Option::is_some).then_some(keep),
            command_line: command_line(&Vec::from_iter(words)),
        })
    }
}

/// Only warnings and errors go to standard error, so that cron mails nothing else.
pub(super) async fn run(
    endpoints: EndpointOptions,
    destination: &DestinationArgs,
    output: Output,
    session: &mut Session,
) -> Result<Outcome, Failure> {
    let environment = &*session.environment();
    let request = destination.request(endpoints)?;
    if output == Output::Text {
        session.line("Taking a snapshot and restoring it as a test ...");
    }
    let created = session.watch(&environment.meter, output, create(request, environment)).await?;
    if output == Output::Json {
        session.json(&created)?;
    } else {
        print(&created, session);
    }
    if !created.problems.is_empty() {
        return Err(Failure::failed(created.problems.join("\n")));
    }
    Ok(Outcome::Done)
}

fn print(created: &Created, ui: &mut Ui) {
    let Created { id, location, keys, v2_keys, included_files, .. } = created;
    let keys = keys.map_or_default(|keys| format!("keys: {keys}, "));
    let v2 = if *v2_keys > 0 {
        format!("v2 keys: {v2_keys} (hidden keys and v2 users cannot be read), ")
    } else {
        String::new()
    };
    let files =
        if *included_files > 0 { format!("files: {included_files}, ") } else { String::new() };
    let encrypted = if created.encrypted { "encrypted" } else { "not encrypted" };
    let verified = created
        .verification_level
        .map_or_else(|| "not verified".to_owned(), |level| format!("verified (level: {level})"));
    ui.line(&format!("backup {id} created in {location}"));
    ui.line(&format!(
        "{keys}{v2}{files}{}, {encrypted}, {verified}",
        base::shown_bytes(created.bytes)
    ));
    created.pruned.iter().for_each(|id| ui.line(&format!("pruned {id}")));
    created.warnings.iter().for_each(|warning| ui.warning(warning));
}
