//! `watch`: prints events, and runs a command for each of them.

use std::{
    ffi::OsString,
    io::{self, BufRead},
    process::Stdio,
};

use clap::{Args, FromArgMatches};
use futures::{StreamExt, stream::FuturesUnordered};
use prost::Message;
use tokio::{
    process::Command,
    sync::{mpsc, watch},
};
use wire::{
    etcdserverpb::{WatchCreateRequest, WatchResponse},
    mvccpb::Event,
};

use crate::{
    connection::Client,
    console,
    context::Context,
    failure::{Failure, INTERRUPTED, INVALID_INPUT},
    go, kv,
    output::{
        Printer, Report, Text,
        json::{self, Object},
    },
    parse,
    watcher::Watcher,
};

pub(crate) const KEY_VARIABLE: &str = "ETCDCTL_WATCH_KEY";
pub(crate) const RANGE_END_VARIABLE: &str = "ETCDCTL_WATCH_RANGE_END";

#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "switches of the command line")]
pub(crate) struct Watch {
    /// The key, or the start of a range [default: $ETCDCTL_WATCH_KEY]
    key: Option<OsString>,
    /// The first key after the range [default: $ETCDCTL_WATCH_RANGE_END]
    range_end: Option<OsString>,
    /// Run this for each event, with ETCD_WATCH_EVENT_TYPE, _KEY, _VALUE and _REVISION set
    #[arg(last = true)]
    command: Vec<OsString>,
    /// Read lines of `watch ARGUMENTS` and `progress` from standard input
    #[arg(short, long)]
    interactive: bool,
    /// Watch all keys that start with KEY
    #[arg(long)]
    prefix: bool,
    /// Start at this revision instead of the next one
    #[arg(long, value_parser = parse::integer)]
    rev: Option<i64>,
    /// Print the previous key and value of each event
    #[arg(long)]
    prev_kv: bool,
    /// Print the server's periodic progress notifications
    #[arg(long)]
    progress_notify: bool,
}

impl Watch {
    pub(crate) async fn run(&self, context: &Context<'_>) -> Result<(), Failure> {
        let has = |name| context.environment.raw_variable(name).is_some();
        if has(RANGE_END_VARIABLE) && !has(KEY_VARIABLE) {
            return Err(Failure::arguments(format!(
                "{RANGE_END_VARIABLE} requires {KEY_VARIABLE}"
            )));
        }
        if self.interactive {
            return Box::pin(interact(&context.client().await?, context)).await;
        }
        let request = self.request(context)?;
        let client = context.client().await?;
        follow(Watcher::attended(&client, request, None), context.printer, self.command.clone())
            .await?;
        Err(Failure::new(INTERRUPTED, "watch is canceled by the server"))
    }

    fn request(&self, context: &Context<'_>) -> Result<WatchCreateRequest, Failure> {
        let variable = |name| context.environment.raw_variable(name);
        let (key, end) = match (&self.key, variable(KEY_VARIABLE)) {
            (Some(key), None) => (key, self.range_end.as_ref()),
            (None, Some(key)) => (key, variable(RANGE_END_VARIABLE)),
            _ => {
                return Err(Failure::arguments(format!(
                    "watch needs either a key or {KEY_VARIABLE}"
                )));
            }
        };
        let (key, range_end) = match (end, self.prefix) {
            (Some(_), true) => {
                return Err(Failure::arguments("give only one of RANGE_END and --prefix"));
            }
            (None, true) => kv::prefix_range(parse::bytes(key)),
            (end, false) => (parse::bytes(key), end.map_or_default(|end| parse::bytes(end))),
        };
        Ok(WatchCreateRequest {
            key,
            range_end,
            start_revision: self.rev.unwrap_or(0),
            progress_notify: self.progress_notify,
            prev_kv: self.prev_kv,
            ..WatchCreateRequest::default()
        })
    }
}

/// Prints events until the server cancels the watch.
async fn follow(
    mut watcher: Watcher<'_>,
    printer: Printer,
    command: Vec<OsString>,
) -> Result<(), Failure> {
    loop {
        let response = match watcher.next().await {
            Ok(response) => response,
            Err(canceled) => {
                console::warn(format_args!("watch was canceled ({})", canceled.reason));
                return printer.print(&*canceled.response);
            }
        };
        let revision = response.header.unwrap_or_default().revision;
        if response.events.is_empty() {
            console::line(format_args!("progress notify: {revision}"))?;
        }
        printer.print(&response)?;
        if let Some((program, arguments)) = command.split_first() {
            for event in &response.events {
                execute(Command::new(program).args(arguments), event, revision).await?;
            }
        }
    }
}

async fn execute(command: &mut Command, event: &Event, revision: i64) -> Result<(), Failure> {
    let pair = event.kv.clone().unwrap_or_default();
    command
        .env("ETCD_WATCH_REVISION", revision.to_string())
        .env("ETCD_WATCH_EVENT_TYPE", go::quote(event.r#type().as_str_name()))
        .env("ETCD_WATCH_KEY", go::quote(&pair.key))
        .env("ETCD_WATCH_VALUE", go::quote(&pair.value))
        .stdin(Stdio::null());
    let problem = match command.status().await {
        Ok(status) if status.success() => return Ok(()),
        Ok(status) => status.to_string(),
        Err(error) => error.to_string(),
    };
    Err(Failure::failed(format!("{} failed: {problem}", command.as_std().get_program().display())))
}

/// Starts a watch for each `watch` line, until standard input ends.
async fn interact(client: &Client, context: &Context<'_>) -> Result<(), Failure> {
    let mut grammar = parse::like_go(Watch::augment_args(clap::Command::new("watch")));
    let mut lines = input_lines();
    let progress = watch::Sender::new(());
    let mut watches = FuturesUnordered::new();
    loop {
        let line = tokio::select! {
            line = lines.recv() => line,
            Some(ended) = watches.next() => match ended {
                Ok(()) => continue,
                Err(failure) => return Err(failure),
            },
        };
        let line = line.ok_or_else(|| Failure::new(INVALID_INPUT, "standard input has ended"))?;
        let words = parse::words(&line)?;
        let problem = match words.first().and_then(|word| word.to_str()) {
            Some("progress") => {
                progress.send_replace(());
                continue;
            }
            Some("watch") => {
                let parsed = grammar.try_get_matches_from_mut(&words);
                let parsed = parsed.and_then(|matches| Watch::from_arg_matches(&matches));
                let watch =
                    parsed.map_err(|error| Failure::arguments(parse::failure(&error).text))?;
                match watch.request(context) {
                    Ok(request) => {
                        let watcher =
                            Watcher::attended(client, request, Some(progress.subscribe()));
                        watches.push(follow(watcher, context.printer, watch.command));
                        continue;
                    }
                    Err(failure) => failure.text,
                }
            }
            _ => "the commands are `watch` and `progress`".to_owned(),
        };
        console::warn(format_args!(
            "Invalid command `{}`: {problem}",
            String::from_utf8_lossy(&line)
        ));
    }
}

/// Reads standard input on a thread, which ends with the input or the process.
fn input_lines() -> mpsc::Receiver<Vec<u8>> {
    let (sender, lines) = mpsc::channel(1);
    std::thread::spawn(move || {
        io::stdin()
            .lock()
            .split(b'\n')
            .map_while(Result::ok)
            .all(|line| sender.blocking_send(line).is_ok())
    });
    lines
}

impl Report for WatchResponse {
    fn simple(&self, text: &mut Text) {
        for event in &self.events {
            text.line(event.r#type().as_str_name());
            event.prev_kv.iter().chain(&event.kv).for_each(|pair| text.pair(pair));
        }
    }

    fn json(&self, _: bool) -> String {
        let event = |event: &Event| {
            Object::default()
                .scalar("type", &event.r#type)
                .optional("kv", event.kv.as_ref().map(json::pair))
                .optional("prev_kv", event.prev_kv.as_ref().map(json::pair))
                .end()
        };
        Object::default()
            .always("Header", Object::header(self.header.unwrap_or_default()).end())
            .always("Events", json::array_or_null(&self.events, event))
            .always("CompactRevision", self.compact_revision)
            .always("Canceled", self.canceled)
            .always("Created", self.created)
            .always("CancelReason", json::string(&self.cancel_reason))
            .end()
    }

    fn fields(&self, text: &mut Text) -> bool {
        text.header(self.header);
        for event in &self.events {
            text.field("Type", event.r#type().as_str_name());
            event.prev_kv.iter().for_each(|pair| text.pair_fields("Prev", pair));
            event.kv.iter().for_each(|pair| text.pair_fields("", pair));
        }
        true
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(Self { watch_id: 0, cancel_reason: String::new(), ..self.clone() }.encode_to_vec())
    }
}
