//! `top`: a full-screen, read-only view of the cluster. See docs/monitoring/top.md.
//!
//! The loop here never waits for the network. It draws the newest data from `overview` and `logs`
//! on every key and every tick. `view` holds the operator's position, `draw` renders it, and
//! `terminal` owns the terminal's modes.

mod clients;
mod draw;
mod logs;
mod members;
mod pages;
mod summary;
mod terminal;
mod theme;
mod view;

#[cfg(test)]
mod tests;

use clap::Args;
use ops::outcome::{Failure, Outcome, USAGE};
use tokio::sync::watch;

use self::{
    logs::LogTail,
    terminal::{Input, Screen},
    theme::Theme,
    view::{Action, FrameData, Page, View},
};
use crate::{
    options::{AgentArgs, SpecArgument, parsed::Parsed},
    overview::Collector,
    ui::{Session, text},
};

#[derive(Debug, Args)]
pub(crate) struct Top {
    #[command(flatten)]
    spec: SpecArgument,
    #[command(flatten)]
    agent_options: Parsed<AgentArgs>,
}

pub(crate) async fn run(top: &Top, session: &Session) -> Result<Outcome, Failure> {
    let environment = &*session.environment();
    if !terminal::is_usable() {
        let text = "top needs an interactive terminal. Use `ssh -t` on a remote host, or \
                    `etcd-manager status --watch` for plain text";
        return Err(Failure::new(USAGE, text));
    }
    let file = top.spec.file();
    let stops = terminal::block_stop_signal()?;
    let collector = Collector::start(&file, &top.agent_options, environment).await?;
    let (theme, options) = (Theme::detect(session), text::view_for(&file, &top.agent_options));
    let mut screen = Screen::start(stops)?;
    let (mut view, mut tail) = (View::default(), None::<LogTail>);
    let mut polled: Option<watch::Receiver<clients::Busiest>> = None;
    loop {
        let overview = collector.overview();
        let node = view.logged_node(&overview);
        if tail.as_ref().map(LogTail::node) != node {
            tail = node.map(|node| LogTail::follow(node, collector.clone()));
        }
        let log = tail.as_mut().map(|tail| tail.read(view.is_scrolled()));
        if view.page != Page::Clients {
            polled = None;
        } else if polled.is_none() {
            polled = Some(clients::follow(collector.clone()));
        }
        let busiest = polled.as_ref().map(|it| it.borrow().clone());
        let frame_data = FrameData {
            overview: &overview,
            log,
            clients: busiest.as_ref(),
            theme,
            options: &options,
        };
        screen.draw(|frame| draw::draw(frame, frame_data, &mut view))?;
        let action = match screen.next().await? {
            Input::Key(key) => view.press(key, &overview),
            Input::Tick => None,
            Input::Quit => Some(Action::Quit),
        };
        match action {
            Some(Action::Quit) => return Ok(Outcome::Done),
            Some(Action::Suspend) => screen.suspend()?,
            Some(Action::Repaint) => screen.repaint()?,
            None => {}
        }
    }
}
