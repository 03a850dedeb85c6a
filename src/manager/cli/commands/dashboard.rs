//! The `dashboard` command: serves a read-only web page on loopback. The page (`dashboard/page`) polls
//! `api`, which reads from the agents with the operator's credentials.

mod access;
mod api;
mod assets;
mod timeline;
mod usage;

use std::{net::Ipv4Addr, sync::Arc};

use axum::{Router, middleware};
use clap::Args;
use ops::{
    catalog::discover::BackupSource,
    outcome::{Failure, Outcome},
    reporter::Reporter,
};
use tokio::{
    net::TcpListener,
    signal::unix::{SignalKind, signal},
};

use self::access::Token;
use crate::{
    options::{AgentArgs, SpecArgument, parsed::Parsed},
    overview::Collector,
    ui::Session,
};

#[derive(Debug, Args)]
pub(crate) struct Dashboard {
    #[command(flatten)]
    spec: SpecArgument,
    /// Port to listen on, at 127.0.0.1 [default: any free port]
    #[arg(long, value_name = "PORT")]
    port: Option<u16>,
    #[command(flatten)]
    agent_options: Parsed<AgentArgs>,
}

pub(crate) async fn run(arguments: &Dashboard, session: &mut Session) -> Result<Outcome, Failure> {
    let environment = &*session.environment();
    let (file, port) = (arguments.spec.file(), arguments.port.unwrap_or(0));
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await.map_err(|error| {
        Failure::failed(format!(
            "cannot listen on 127.0.0.1:{port}: {error}. Choose another --port, or omit it to use a free one"
        ))
    })?;
    let collector = Collector::start(&file, &arguments.agent_options, environment).await?;
    let mut source = BackupSource::of_spec(file, arguments.agent_options.tls.clone());
    source.agent_options.agent.clone_from(&arguments.agent_options.agent);
    let backend = api::Backend::new(collector, environment.disk.clone(), source.arguments());
    let token = Arc::new(Token::random());
    let root = format!("/{token}/");
    let routes = api::routes(&root, backend).merge(assets::routes(&root));
    let routes = routes.merge(usage::routes(&root, source, environment.clone()));
    let routes: Router = routes.layer(middleware::from_fn_with_state(token, access::guard));

    let mut interrupts = signal(SignalKind::interrupt())?;
    let mut terminations = signal(SignalKind::terminate())?;
    session.line(&format!("http://{}{root}", listener.local_addr()?));
    session.error("Open this URL in a browser, and keep it private. Press Ctrl-C to stop.");
    tokio::select! {
        served = axum::serve(listener, routes).into_future() => served?,
        _ = interrupts.recv() => {}
        _ = terminations.recv() => {}
    }
    Ok(Outcome::Done)
}
