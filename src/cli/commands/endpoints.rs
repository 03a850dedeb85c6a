//! `endpoints`: prints the variables that connect etcdctl to the cluster.

use clap::{Args, ValueEnum};
use ops::{
    connect,
    environment::Environment,
    outcome::{Failure, Outcome},
    reporter::Reporter,
};

use crate::{
    options::{AgentArgs, SpecArgument, parsed::Parsed},
    ui::Ui,
    variables::{
        TLS_VARIABLES, client_urls, etcdctl_variables, is_readable, json, set_identity, shell,
    },
};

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

pub(crate) async fn run(
    arguments: &Endpoints,
    environment: &Environment,
    ui: &mut Ui,
) -> Result<Outcome, Failure> {
    let (spec, _) =
        connect::spec_or_applied(&arguments.spec.file(), &arguments.agent_options).await?;
    let mut variables = etcdctl_variables(&spec, is_readable);
    if arguments.output != EndpointsForm::Plain {
        let note = set_identity(
            &mut variables,
            &spec,
            arguments.client.as_deref(),
            &arguments.agent_options,
            environment,
        )?;
        let password = crate::variables::password_note(&spec, arguments.client.as_deref());
        note.iter().chain(&password).for_each(|note| ui.error(note));
    }
    match arguments.output {
        EndpointsForm::Plain => ui.line(&client_urls(&spec).join(",")),
        EndpointsForm::Json => ui.print(&json(&variables)),
        EndpointsForm::Shell => {
            // Otherwise etcdctl would use variables exported for another cluster.
            let stale: Vec<&str> =
                TLS_VARIABLES.into_iter().filter(|name| !variables.contains_key(*name)).collect();
            if !stale.is_empty() {
                ui.line(&format!("unset {}", stale.join(" ")));
            }
            ui.print(&shell(&variables));
        }
    }
    Ok(Outcome::Done)
}
