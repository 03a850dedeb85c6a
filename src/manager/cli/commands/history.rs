//! `history`: shows what changed, from etcd's own history, and prints the commands that undo it.

mod key;
mod prefix;

use std::collections::VecDeque;

use clap::Args;
use ops::{
    audit::{Audited, exit_status},
    catalog::{
        discover::BackupSource,
        key_text::{Prefix, escape},
    },
    key_history::{HistoryReader, IN_BACKUPS, Retained, Span},
    outcome::{Failure, Outcome, USAGE},
    reporter::{Output, Reporter},
};
use serde_json::json;

use crate::{
    options::{AgentArgs, SpecOption, endpoints::EndpointArgs, output_format, parsed::Parsed},
    revisions::{self, RECENT_REVISIONS},
    ui::Session,
};

const LIMITS: &str = "A restore creates every selected key that is missing now, unless its lease has expired. It deletes no key.";

#[derive(Debug, Args)]
pub(crate) struct History {
    /// List the versions of this key. Write a byte as \xNN and a backslash as \\
    #[arg(value_name = "KEY", value_parser = Prefix::parse, required_unless_present = "prefix")]
    single_key: Option<Prefix>,
    /// List the revisions that changed keys with this prefix, and the largest deletions; '' selects all keys
    #[arg(long, value_name = "PREFIX", value_parser = Prefix::parse, conflicts_with = "single_key")]
    prefix: Option<Prefix>,
    /// Show the changes after this revision [default: the oldest readable one; on stock etcd and with --endpoints, at most 50,000
    /// before --until]
    #[arg(long, value_name = "REVISION", value_parser = revision)]
    since: Option<i64>,
    /// Show the changes up to this revision [default: the current one]
    #[arg(long, value_name = "REVISION", value_parser = revision)]
    until: Option<i64>,
    /// List every revision, not only the last 20
    #[arg(long)]
    all: bool,
    /// Also print the values of KEY, escaped
    #[arg(long, conflicts_with = "prefix")]
    values: bool,
    /// Output format; docs/backups/history.md describes the JSON lines
    #[arg(long, value_parser = output_format(), default_value = "text")]
    output: Output,
    #[command(flatten)]
    agent_options: Parsed<AgentArgs>,
    #[command(flatten)]
    spec: SpecOption,
    #[command(flatten)]
    endpoints: EndpointArgs,
}

fn revision(text: &str) -> Result<i64, &'static str> {
    text.parse().ok().filter(|it| *it > 0).ok_or(
        "expected a revision of 1 or more. etcd stores no times; `etcd-manager backup diff` finds them in backups",
    )
}

impl History {
    /// The key or the prefix.
    fn subject(&self) -> &[u8] {
        self.single_key.as_ref().or(self.prefix.as_ref()).map_or(&[][..], |it| &it.0)
    }

    /// For example `prefix "/app/"`.
    fn describe(&self) -> String {
        let kind = if self.prefix.is_some() { "prefix" } else { "key" };
        format!("{kind} \"{}\"", escape(self.subject()))
    }

    /// The arguments that make another command connect in the same way.
    fn connection(&self) -> Vec<String> {
        let mut source =
            BackupSource::of_spec(self.spec.file.clone(), self.agent_options.tls.clone());
        source.agent_options.agent.clone_from(&self.agent_options.agent);
        [self.endpoints.arguments(), source.arguments()].concat()
    }
}

pub(crate) async fn run(arguments: &History, session: &mut Session) -> Result<Outcome, Failure> {
    if arguments.prefix.is_none() && arguments.subject().is_empty() {
        return Err(Failure::new(USAGE, "KEY is empty. To select all keys, pass --prefix ''"));
    }
    let (file, agent_options) = (&arguments.spec.file, &*arguments.agent_options);
    let mut reader = match arguments.endpoints.options(&agent_options.tls)? {
        Some(options) => Box::pin(HistoryReader::by_endpoints(&options)).await?,
        None => Box::pin(HistoryReader::managed(file, agent_options, &session.environment)).await?,
    };
    let retained = Box::pin(reader.retained()).await?;
    let span = Span::select(retained, arguments.since, arguments.until, reader.revisions_max)?;
    let values = if arguments.values { "--values, " } else { "" };
    let details = format!("{values}{}", arguments.describe());
    let audited = Audited::start(reader.agent.clone(), "history", details, session).await;
    session.start_progress(arguments.output);
    print_range(arguments, span, retained, &mut session.reporter);
    let result = match arguments.prefix {
        Some(_) => Box::pin(prefix::show(arguments, span, &mut reader, session)).await,
        None => Box::pin(key::show(arguments, span, &mut reader, session)).await,
    };
    let result = result.map(|()| revisions::end(&mut session.reporter)).map(|()| Outcome::Done);
    audited.end(exit_status(&result), "", session).await;
    result
}

fn print_range(arguments: &History, span: Span, retained: Retained, reporter: &mut dyn Reporter) {
    let (Span { since, until }, Retained { oldest, current }) = (span, retained);
    if reporter.is_json() {
        let text = |it: &Option<Prefix>| it.as_ref().map(|it| escape(&it.0));
        let fields = json!({
            "since": { "revision": since }, "until": { "revision": until },
            "key": text(&arguments.single_key), "prefix": text(&arguments.prefix),
            "oldest_revision": oldest, "current_revision": current,
        });
        reporter.json_line("range", fields);
    } else {
        reporter
            .line(&format!("From revision {since} to revision {until}, {}", arguments.describe()));
        reporter.line(&format!(
            "The oldest readable revision is {oldest}. A compaction can discard this history at any moment."
        ));
    }
    if arguments.since.is_none() && oldest > 1 && !reporter.is_json() {
        reporter.line(&format!("Earlier changes were compacted. {IN_BACKUPS}."));
    }
    if arguments.since.is_none() && since > oldest {
        reporter.aside(&format!(
            "Earlier revisions are not read, because that slows a stock etcd down. To read them, pass --since {oldest}."
        ));
    }
}

/// The last rows of a table.
struct Recent<T> {
    rows: VecDeque<T>,
    omitted: u64,
}

impl<T> Recent<T> {
    const fn new() -> Self {
        Self { rows: VecDeque::new(), omitted: 0 }
    }

    fn push(&mut self, row: T) {
        if self.rows.len() == RECENT_REVISIONS {
            self.rows.pop_front();
            self.omitted += 1;
        }
        self.rows.push_back(row);
    }
}

/// Ends a table. `is_empty` means that it has no rows.
fn end_table(is_empty: bool, omitted: u64, reporter: &mut dyn Reporter) {
    revisions::omitted(omitted, reporter);
    if is_empty && !reporter.is_json() {
        reporter.line("\nNothing was found in these revisions.");
    }
}

fn print_limits(reporter: &mut dyn Reporter) {
    if !reporter.is_json() {
        reporter.line(LIMITS);
    }
}
