//! `join`: reads a join token, and prepares this machine as a host of its cluster.

use std::{
    fs::File,
    io::{self, Read},
    path::{Path, PathBuf},
};

use agent::enrol::Token;
use clap::Args;
use ops::{
    environment::CONFIG_DIR,
    outcome::{Failure, Outcome, USAGE},
    provision::join::{JoinRequest, join, system::cannot},
    reporter::Reporter,
};

use crate::ui::{Session, Ui};

const TOKEN_BYTES_MAX: u64 = 256 * 1024;

#[derive(Debug, Args)]
pub(crate) struct Join {
    /// File with this host's token [default: standard input]
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Directory of agent.toml
    #[arg(long, value_name = "DIR", default_value = CONFIG_DIR)]
    config_dir: PathBuf,
    /// Prepare the host, but do not install, enable or start the service
    #[arg(long)]
    no_start: bool,
    /// Enrol again although this host is already enrolled in the cluster, for example after it was
    /// removed from it
    #[arg(long)]
    again: bool,
    // Catches a token that is given as an argument, which clap's error would repeat.
    #[arg(hide = true)]
    stray: Vec<String>,
}

pub(crate) async fn run(arguments: &Join, session: &mut Session) -> Result<Outcome, Failure> {
    let token = read_token(arguments, session)?;
    let Join { config_dir, no_start, again, .. } = arguments;
    let request =
        JoinRequest { token, config_dir: config_dir.clone(), no_start: *no_start, again: *again };
    join(request, session).await
}

fn read_token(join: &Join, ui: &mut Ui) -> Result<Token, Failure> {
    let is_token =
        |file: &PathBuf| file.to_string_lossy().starts_with("etcd-join-") && !file.exists();
    if !join.stray.is_empty() || join.token_file.as_ref().is_some_and(is_token) {
        let text = "`join` does not take a token as an argument, where other users could see it; \
                    pass --token-file FILE, or the token on standard input";
        return Err(Failure::new(USAGE, text));
    }
    let mut bytes = Vec::new();
    let source = if let Some(path) = join.token_file.as_ref().filter(|it| *it != Path::new("-")) {
        let read = File::open(path).and_then(|it| it.take(TOKEN_BYTES_MAX).read_to_end(&mut bytes));
        read.map_err(cannot("read", path))?;
        path.display().to_string()
    } else {
        if ui.can_ask() {
            ui.error("Paste this host's token, then press Enter and Ctrl-D:");
        }
        io::stdin().take(TOKEN_BYTES_MAX).read_to_end(&mut bytes)?;
        "standard input".to_owned()
    };
    Token::parse(&bytes).map_err(|error| {
        let text = format!(
            "cannot use the token from {source}: {error}. Copy this host's file from pki/tokens on \
             the workstation, or run `etcd-manager token HOST` there for a new one"
        );
        Failure::new(USAGE, text)
    })
}
