//! `migrate-v2`: copies the API v2 keys into v3, and optionally deletes them.

use std::time::Duration;

use clap::Args;
use ops::{
    catalog::key_text::Prefix,
    migrate_v2::{self, MigrateV2Request},
    outcome::{Failure, Outcome},
    reporter::Output,
};

use crate::{
    options::{AgentArgs, SpecOption, output_format, parsed::Convert},
    ui::Session,
};

#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "switches of the command line")]
pub(crate) struct MigrateV2 {
    /// Put this before each v2 path to form its v3 key. / keeps the names
    #[arg(long, value_name = "PREFIX", value_parser = Prefix::parse)]
    prefix: Prefix,
    /// Replace v3 keys that differ from their v2 keys, instead of refusing to copy
    #[arg(long)]
    overwrite: bool,
    /// Verify the copies, take a backup, and then delete the v2 keys and directories
    #[arg(long)]
    delete: bool,
    /// The v2 index that an earlier run printed. Keys that are unchanged since then are not copied
    /// again, whatever v3 clients have done with their copies. Defaults to the index that the last
    /// run recorded for this prefix; 0 copies all keys again
    #[arg(long, value_name = "INDEX")]
    copied_at: Option<u64>,
    /// Confirm that --prefix is that of the earlier run, although v3 clients have changed or
    /// deleted at least half of its copies
    #[arg(long)]
    accept_v3_changes: bool,
    /// Show what would be copied and deleted, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// The cluster's name, to confirm --delete or --overwrite without a prompt
    #[arg(long, value_name = "NAME")]
    confirm: Option<String>,
    /// Time limit, from the first write
    #[arg(long, value_name = "TIME", default_value = "30m", value_parser = humantime::parse_duration)]
    timeout: Duration,
    /// Output format
    #[arg(long, value_parser = output_format(), default_value = "text")]
    output: Output,
    #[command(flatten)]
    agent_options: AgentArgs,
    #[command(flatten)]
    spec: SpecOption,
}

impl Convert for MigrateV2 {
    type Target = MigrateV2Request;

    fn convert(self) -> MigrateV2Request {
        MigrateV2Request {
            prefix: self.prefix,
            overwrite: self.overwrite,
            delete: self.delete,
            copied_at: self.copied_at,
            accept_v3_changes: self.accept_v3_changes,
            dry_run: self.dry_run,
            confirm: self.confirm,
            timeout: self.timeout,
            output: self.output,
            agent_options: self.agent_options.convert(),
            spec_file: self.spec.file,
        }
    }
}

pub(crate) async fn run(arguments: MigrateV2, session: &mut Session) -> Result<Outcome, Failure> {
    migrate_v2::run(&arguments.convert(), session).await
}
