//! `endpoints`: prints the variables that connect etcdctl to the cluster.

use std::time::Duration;

use clap::{Args, ValueEnum};
use ops::{
    connect::{self, options::AgentOptions},
    outcome::{Failure, Outcome},
    reporter::Reporter,
};
use spec::ClusterSpec;

use crate::{
    options::{AgentArgs, SpecArgument, parsed::Parsed},
    ui::Session,
    variables::{
        TLS_VARIABLES, client_urls, etcdctl_variables, is_readable, json, set_identity, shell,
    },
};

/// The command must also work while no agent answers.
const COMPARISON_MAX: Duration = Duration::from_secs(2);

#[derive(Debug, Args)]
pub(crate) struct Endpoints {
    #[command(flatten)]
    pub(crate) spec: SpecArgument,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    pub(crate) output: EndpointsForm,
    /// Use the certificate from `pki issue NAME --for client`; `root` selects the host's [default:
    /// your own if the spec declares users, else the first such certificate on this machine]
    #[arg(long, value_name = "NAME")]
    client: Option<String>,
    #[command(flatten)]
    agent_options: Parsed<AgentArgs>,
}

/// The value of `endpoints --output`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub(crate) enum EndpointsForm {
    /// For `eval "$(etcd-manager endpoints)"`
    #[default]
    Shell,
    /// A JSON object of the same variables
    Json,
    /// Only the client URLs, separated by commas
    Plain,
}

pub(crate) async fn run(arguments: &Endpoints, session: &mut Session) -> Result<Outcome, Failure> {
    let (spec, agent) =
        connect::spec_or_applied(&arguments.spec.file(), &arguments.agent_options).await?;
    if agent.is_none()
        && let Some(applied) = applied_urls(&spec, &arguments.agent_options).await
        && applied != client_urls(&spec).join(",")
    {
        let file = spec.source.display();
        session.warning(&format!(
            "these addresses come from {file}, but the applied spec has {applied}. If your file is outdated, run `etcd-manager spec --write {file}`"
        ));
    }
    let mut variables = etcdctl_variables(&spec, is_readable);
    if arguments.output != EndpointsForm::Plain {
        let note = set_identity(
            &mut variables,
            &spec,
            arguments.client.as_deref(),
            &arguments.agent_options,
            &session.environment,
        )?;
        let password = crate::variables::password_note(&spec, arguments.client.as_deref());
        note.iter().chain(&password).for_each(|note| session.error(note));
    }
    match arguments.output {
        EndpointsForm::Plain => session.line(&client_urls(&spec).join(",")),
        EndpointsForm::Json => session.print(&json(&variables)),
        EndpointsForm::Shell => {
            // Otherwise etcdctl would use variables exported for another cluster.
            let stale: Vec<&str> =
                TLS_VARIABLES.into_iter().filter(|name| !variables.contains_key(*name)).collect();
            if !stale.is_empty() {
                session.line(&format!("unset {}", stale.join(" ")));
            }
            session.print(&shell(&variables));
        }
    }
    Ok(Outcome::Done)
}

/// The client URLs of the applied spec, if an agent answers in time.
async fn applied_urls(own: &ClusterSpec, agent_options: &AgentOptions) -> Option<String> {
    let request = Box::pin(async {
        let mut agent = connect::find_agent(own, agent_options).await?;
        connect::applied_spec(&mut agent, "").await.ok()?
    });
    let applied = tokio::time::timeout(COMPARISON_MAX, request).await.ok()??;
    Some(client_urls(&spec::parse(&own.source, &applied.text).ok()?.spec).join(","))
}
