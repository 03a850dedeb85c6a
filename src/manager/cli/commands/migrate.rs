//! `migrate`: moves the data of an unmanaged cluster into a new cluster.

use std::{path::PathBuf, time::Duration};

use clap::Args;
use ops::{
    endpoints::{EndpointOptions, OptionNames, Password},
    migrate::{MigrateRequest, migrate, v2_keys::V2Options},
    outcome::{Failure, Outcome},
    reporter::Output,
};

use crate::{
    options::{AgentArgs, SpecArgument, output_format, parsed::Convert},
    ui::Session,
};

#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "switches of the command line")]
pub(crate) struct Migrate {
    #[command(flatten)]
    spec: SpecArgument,
    #[command(flatten)]
    source: SourceArgs,
    #[command(flatten)]
    v2: V2Args,
    /// Confirm that no client writes to the source any more, and open the new cluster without a
    /// prompt. --yes does not confirm this
    #[arg(long)]
    writers_stopped: bool,
    /// Without a terminal: keep following the source until interrupted, instead of exiting once the
    /// copy is verified
    #[arg(long, conflicts_with = "writers_stopped")]
    follow: bool,
    /// Migrate even if the spec enables authentication and the source does not. The new cluster is
    /// then open to every client for some seconds, until the command has enabled it
    #[arg(long)]
    allow_weaker_auth: bool,
    /// Check the source and the new cluster, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Directory for the copy, which needs twice the size of the source's database [default:
    /// NAME.migration next to the spec]
    #[arg(long, value_name = "DIR")]
    work_dir: Option<PathBuf>,
    /// The source must stay unchanged for at least this long before the new cluster opens
    #[arg(long, value_name = "TIME", default_value = "3s", value_parser = humantime::parse_duration)]
    settle: Duration,
    /// How long to wait for the new cluster to form, and to open
    #[arg(long, value_name = "TIME", default_value = "15m", value_parser = humantime::parse_duration)]
    timeout: Duration,
    /// Output format
    #[arg(long, value_parser = output_format(), default_value = "text")]
    output: Output,
    #[command(flatten)]
    agent_options: AgentArgs,
}

impl Convert for Migrate {
    type Target = MigrateRequest;

    fn convert(self) -> MigrateRequest {
        MigrateRequest {
            spec_file: self.spec.file(),
            source: self.source.convert(),
            v2: self.v2.convert(),
            writers_stopped: self.writers_stopped,
            allow_weaker_auth: self.allow_weaker_auth,
            follow: self.follow,
            dry_run: self.dry_run,
            work_dir: self.work_dir,
            settle: self.settle,
            timeout: self.timeout,
            output: self.output,
            agent_options: self.agent_options.convert(),
        }
    }
}

pub(crate) async fn run(arguments: Migrate, session: &mut Session) -> Result<Outcome, Failure> {
    Box::pin(migrate(&arguments.convert(), session)).await
}

#[derive(Debug, Args)]
pub(crate) struct SourceArgs {
    /// Client URLs of the source, separated by commas. No other address is contacted, so name
    /// several members to survive the loss of one
    #[arg(long, value_name = "URL", required = true, value_delimiter = ',')]
    from: Vec<String>,
    /// CA file to verify the source's certificates [default: the system's CAs]
    #[arg(long, value_name = "FILE")]
    from_cacert: Option<PathBuf>,
    /// Client certificate for the source
    #[arg(long, value_name = "FILE", requires = "from_key")]
    from_cert: Option<PathBuf>,
    /// Private key of --from-cert
    #[arg(long, value_name = "FILE", requires = "from_cert")]
    from_key: Option<PathBuf>,
    /// A user of the source with the role `root`
    #[arg(long, value_name = "NAME", requires = "from_password_file")]
    from_user: Option<String>,
    /// File with the password of --from-user
    #[arg(long, value_name = "FILE", requires = "from_user")]
    from_password_file: Option<PathBuf>,
}

impl Convert for SourceArgs {
    type Target = EndpointOptions;

    fn convert(self) -> EndpointOptions {
        EndpointOptions {
            urls: self.from,
            discovers_members: false,
            cacert: self.from_cacert,
            cert: self.from_cert,
            key: self.from_key,
            login: self.from_user.zip(self.from_password_file.map(Password::File)),
            asks_to_skip_verification: false,
            names: OptionNames::FROM,
        }
    }
}

#[derive(Debug, Args)]
pub(crate) struct V2Args {
    /// Read API v2 keys from this data directory of a running member of the source. Only this
    /// includes hidden keys and v2 users
    #[arg(long, value_name = "DIR")]
    from_data_dir: Option<PathBuf>,
    /// That member's WAL directory, if it is not inside its data directory
    #[arg(long, value_name = "DIR", requires = "from_data_dir")]
    from_wal_dir: Option<PathBuf>,
    /// Migrate only the API v2 keys that --from lists, without hidden keys and v2 users
    #[arg(long, conflicts_with_all = ["from_data_dir", "discard_v2_keys"])]
    skip_hidden_v2_keys: bool,
    /// Do not migrate the keys of API v2. A new cluster at 3.6 or later needs this if there are any
    #[arg(long, conflicts_with = "from_data_dir")]
    discard_v2_keys: bool,
}

impl Convert for V2Args {
    type Target = V2Options;

    fn convert(self) -> V2Options {
        V2Options {
            from_data_dir: self.from_data_dir,
            from_wal_dir: self.from_wal_dir,
            skip_hidden_v2_keys: self.skip_hidden_v2_keys,
            discard_v2_keys: self.discard_v2_keys,
        }
    }
}
