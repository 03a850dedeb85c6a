//! `history KEY`: the versions of one key, and the command that restores the previous one.

use ops::{
    catalog::key_text::escape,
    key_history::{EarlierVersion, HistoryReader, Span, VersionTracker, namespace_named_by},
    outcome::Failure,
    reporter::Reporter,
};
use serde_json::json;
use wire::agentpb::{KeyChange, ReplayQuery};

use super::{History, Recent, end_table, print_limits};
use crate::{
    revisions::{column_width, command_line, restore_command},
    ui::Session,
};

pub(super) async fn show(
    arguments: &History,
    span: Span,
    reader: &mut HistoryReader,
    session: &mut Session,
) -> Result<(), Failure> {
    let key = arguments.subject();
    let query = ReplayQuery {
        key: key.to_vec().into(),
        is_prefix: false,
        after: span.since,
        until: span.until,
        with_values: arguments.values || namespace_named_by(key).is_some(),
    };
    let mut table =
        Versions { width: column_width(span.until), has_values: arguments.values, is_empty: true };
    let (mut recent, mut tracker) = (Recent::new(), VersionTracker::default());
    let mut visit = |change: KeyChange, reporter: &mut dyn Reporter| {
        tracker.observe(&change);
        if arguments.all { table.row(&change, reporter) } else { recent.push(change) }
    };
    reader.replay(&query, session, &mut visit).await?;
    recent.rows.iter().for_each(|change| table.row(change, &mut session.reporter));
    end_table(table.is_empty, recent.omitted, &mut session.reporter);
    match tracker.earlier {
        Some(earlier) => {
            Box::pin(suggest_restore(arguments, earlier, reader, &mut session.reporter)).await
        }
        None => Ok(()),
    }
}

/// The table of versions. Its columns have fixed widths because it is printed while it is read.
struct Versions {
    width: usize,
    has_values: bool,
    is_empty: bool,
}

impl Versions {
    fn row(&mut self, change: &KeyChange, reporter: &mut dyn Reporter) {
        let name = match change.version {
            _ if change.is_deletion => "deleted",
            1 => "created",
            _ => "changed",
        };
        let put = Some(change).filter(|it| !it.is_deletion);
        let (version, bytes) = (put.map(|it| it.version), put.map(|it| it.value_bytes));
        let lease = put.filter(|it| it.lease != 0).map(|it| format!("{:016x}", it.lease));
        let value = put.filter(|_| self.has_values).map(|it| escape(&it.value));
        let is_first = std::mem::replace(&mut self.is_empty, false);
        if reporter.is_json() {
            let fields = json!({ "revision": change.revision, "change": name, "version": version, "bytes": bytes, "lease": lease, "value": value });
            return reporter.json_line("version", fields);
        }
        if is_first {
            let value = if self.has_values { "VALUE" } else { "" };
            let heading = self.line(["REVISION", "CHANGE", "VERSION", "BYTES", "LEASE", value]);
            reporter.line(&format!("\n{heading}"));
        }
        let [version, bytes, lease] =
            [version.map(|it| it.to_string()), bytes.map(|it| it.to_string()), lease]
                .map(|cell| cell.unwrap_or_else(|| "-".to_owned()));
        let (revision, value) = (change.revision.to_string(), value.unwrap_or_default());
        reporter.line(&self.line([&revision, name, &version, &bytes, &lease, &value]));
    }

    fn line(&self, [revision, change, version, bytes, lease, value]: [&str; 6]) -> String {
        let width = self.width;
        let line = format!(
            "{revision:>width$}  {change:7}  {version:>7}  {bytes:>8}  {lease:16}  {value}"
        );
        line.trim_end().to_owned()
    }
}

async fn suggest_restore(
    arguments: &History,
    earlier: EarlierVersion,
    reader: &mut HistoryReader,
    reporter: &mut dyn Reporter,
) -> Result<(), Failure> {
    let (key, EarlierVersion { written, revision, ends_namespace }) =
        (arguments.subject(), earlier);
    let namespace = namespace_named_by(key).filter(|_| ends_namespace);
    let mut options = vec!["--revision".to_owned(), revision.to_string()];
    let (goal, command) = if let Some(name) = namespace {
        let selection = ["restore", "--namespace", name].map(str::to_owned).to_vec();
        let goal = format!("namespace {name} and its objects as they were before its deletion");
        (goal, command_line(&[selection, options, arguments.connection()].concat()))
    } else {
        options.insert(0, "--exact".to_owned());
        options.extend(reader.exists(key).await?.then(|| "--overwrite".to_owned()));
        options.extend(arguments.connection());
        (format!("the version of revision {written}"), restore_command(key, &options))
    };
    let command = (reader.retained().await?.oldest <= revision).then_some(command);
    if reporter.is_json() {
        let fields = json!({ "revision": revision, "namespace": namespace, "command": command });
        reporter.json_line("undo", fields);
    } else if let Some(command) = command {
        reporter.line(&format!("\nTo restore {goal}, run:\n    {command}"));
        print_limits(reporter);
    } else {
        reporter.line(&format!("\nNo command: revision {revision} has just been compacted."));
    }
    Ok(())
}
