//! `doctor`: checks every host and prints the findings.

use std::path::PathBuf;

use agent::doctor::CheckStatus;
use base::layout::{Page, WIDTH};
use clap::{ArgGroup, Args};
use ops::{
    certificates::register_and_update,
    doctor::{
        diagnose,
        survey::{Scope, Survey},
        text,
    },
    environment::Environment,
    outcome::{Failure, Outcome},
    reporter::{Output, Reporter},
};
use wire::agentpb::progress;

use crate::{
    options::{
        ScopeArgs,
        endpoints::{ENDPOINTS, EndpointArgs, MetricsArgs},
        output_format,
        parsed::Parsed,
    },
    ui::Ui,
};

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("on_host").args(["local", "config"]).multiple(true).conflicts_with(ENDPOINTS)))]
pub(crate) struct Doctor {
    /// Spec file [default: cluster.toml]
    #[arg(value_name = "FILE", conflicts_with_all = ["file", ENDPOINTS])]
    argument: Option<PathBuf>,
    #[command(flatten)]
    scope: Parsed<ScopeArgs>,
    /// Output format; docs/operations/doctor.md describes the JSON
    #[arg(long, value_parser = output_format(), default_value = "text")]
    output: Output,
    #[command(flatten)]
    endpoints: EndpointArgs,
    #[command(flatten)]
    metrics: MetricsArgs,
}

pub(crate) async fn run(
    arguments: &Doctor,
    environment: &Environment,
    ui: &mut Ui,
) -> Result<Outcome, Failure> {
    let endpoints = arguments.endpoints.options(&arguments.scope.agent_options.tls)?;
    let diagnosis = if let Some(options) = &endpoints {
        let (urls, now) = (&arguments.metrics.metrics_urls, environment.clock.wall());
        Box::pin(ops::unmanaged::health::diagnose(options, urls, now)).await?
    } else {
        let mut scope = Scope::clone(&arguments.scope);
        scope.spec_file = arguments.argument.clone().unwrap_or(scope.spec_file);
        let mut survey = Box::pin(Survey::start(&scope, environment)).await?;
        if let (Ok((agent, _)), Ok(report)) = (&mut survey.entry, &mut survey.status) {
            register_and_update(agent, report, &scope.spec_file, environment, ui).await;
        }
        Box::pin(diagnose(&survey)).await
    };
    match arguments.output {
        Output::Json => ui.json(&diagnosis)?,
        Output::Text => {
            let page = Page::new(WIDTH, ui.has_colour());
            ui.print(&text(&diagnosis, ui.is_verbose(), page));
        }
    }
    Ok(match diagnosis.result {
        CheckStatus::Problem => Outcome::Verdict(progress::Outcome::Failed),
        _ => Outcome::Done,
    })
}
