//! `token`: prints a new join token for a host.

use std::{path::Path, time::Duration};

use clap::Args;
use ops::{
    connect::{self, context, options::AgentOptions},
    outcome::{Failure, Outcome},
    provision::enrol::tokens::{create, ledger, normal, shown},
    reporter::Reporter,
};
use spec::ClusterSpec;

use crate::{
    options::{AgentArgs, SpecOption, parsed::Parsed},
    ui::Session,
};

#[derive(Debug, Args)]
pub(crate) struct NewToken {
    /// The host's name or address, as written in the spec
    #[arg(value_name = "HOST")]
    host: String,
    /// How long the token is valid
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = humantime::parse_duration)]
    ttl: Duration,
    #[command(flatten)]
    spec: SpecOption,
    #[command(flatten)]
    agent_options: Parsed<AgentArgs>,
}

pub(crate) async fn run(arguments: &NewToken, session: &mut Session) -> Result<Outcome, Failure> {
    let NewToken { spec: SpecOption { file }, agent_options, .. } = arguments;
    let spec = match Box::pin(connect::current_spec_despite_errors(file, agent_options)).await {
        Ok(spec) => spec,
        Err(failure) => spec_of_context(file, agent_options).ok_or(failure)?,
    };
    let node = spec.nodes.iter().find(|node| node.name == arguments.host);
    let host = node.map_or(&arguments.host, |node| &node.host);
    let ledger = ledger(&spec)?;
    let host = normal(host)?;
    let is_member = spec.nodes.iter().any(|node| node.host == host);
    let token = create(&ledger, &spec, &host, (arguments.ttl, !is_member), &session.environment)?;
    ledger.save_token(&*session.environment.disk, &token)?;
    session.line(&token.text());
    let host = &token.host;
    let next = if is_member {
        "run `etcd-manager apply` here".to_owned()
    } else {
        format!(
            "add it to the spec here with `etcd-manager member add NAME --host {host}`, or with \
             `member move` to replace a host"
        )
    };
    session.error(&format!(
        "This token for {host} is valid until {}, and is saved in {}.\nPass it to `etcd-manager \
         join` on that host, then {next}.",
        tls::shown_time(token.expires_at()),
        shown(&ledger.token_file(host))
    ));
    Ok(Outcome::Done)
}

/// The context's spec file, for a cluster whose agents cannot supply the spec yet.
fn spec_of_context(file: &Path, agent_options: &AgentOptions) -> Option<ClusterSpec> {
    if file != Path::new(connect::DEFAULT) || file.exists() || agent_options.agent.is_some() {
        return None;
    }
    let selected = context::selected(&agent_options.tls).ok()?;
    let context = selected.or_else(|| context::load().ok()?.current().cloned())?;
    let spec = spec::load(context.spec.as_ref()?).ok()?.spec;
    (spec.name == context.cluster_name()).then_some(spec)
}
