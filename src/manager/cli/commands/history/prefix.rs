//! `history --prefix`: the table of revisions and the largest deletions, as `backup diff` prints them.

use backup::{Activity, KeyGroup, RevisionActivity};
use ops::{
    catalog::{deletions::Deletions, key_text::escape},
    key_history::{HistoryReader, Span, namespace_named_by},
    outcome::Failure,
    reporter::Reporter,
};
use serde_json::json;
use wire::agentpb::{KeyChange, ReplayQuery};

use super::{History, Recent, end_table, print_limits};
use crate::{
    revisions::{RevisionSource, Timeline, command_line, deletion, restore_command},
    ui::Session,
};

pub(super) async fn show(
    arguments: &History,
    span: Span,
    reader: &mut HistoryReader,
    session: &mut Session,
) -> Result<(), Failure> {
    let query = ReplayQuery {
        key: arguments.subject().to_vec().into(),
        is_prefix: true,
        after: span.since,
        until: span.until,
        with_values: false,
    };
    let mut summary = Summary {
        lists_all: arguments.all,
        table: Timeline::new(RevisionSource::Cluster, span.until),
        recent: Recent::new(),
        open: None,
        deletions: Deletions::default(),
        deleted: KeyGroup::default(),
        first_deletion: None,
        namespaces: Recent::new(),
    };
    reader.replay(&query, session, &mut |change, reporter| summary.add(&change, reporter)).await?;
    let is_empty = summary.open.is_none();
    summary.close_revision(&mut session.reporter);
    summary.recent.rows.iter().for_each(|entry| summary.table.entry(entry, &mut session.reporter));
    end_table(is_empty, summary.recent.omitted, &mut session.reporter);
    let namespaces = std::mem::take(&mut summary.namespaces.rows);
    if summary.deleted.count > 0 {
        let oldest = reader.retained().await?.oldest;
        summary.suggest_restores(arguments, oldest, &mut session.reporter);
    }
    for (revision, key) in namespaces {
        print_namespace(arguments, revision, &key, &mut session.reporter);
    }
    Ok(())
}

/// Groups changes by revision. Its size does not depend on their number.
struct Summary {
    lists_all: bool,
    table: Timeline,
    recent: Recent<Activity>,
    /// The last revision, which may have more changes.
    open: Option<RevisionActivity>,
    deletions: Deletions,
    deleted: KeyGroup,
    first_deletion: Option<i64>,
    /// The revision and the key of each deleted Kubernetes namespace. They are in no other tally.
    namespaces: Recent<(i64, Vec<u8>)>,
}

impl Summary {
    fn add(&mut self, change: &KeyChange, reporter: &mut dyn Reporter) {
        let KeyChange { revision, ref key, .. } = *change;
        if self.open.as_ref().is_some_and(|it| it.revision != revision) {
            self.close_revision(reporter);
        }
        let open =
            self.open.get_or_insert_with(|| RevisionActivity { revision, ..Default::default() });
        let group = if change.is_deletion { &mut open.deletes } else { &mut open.puts };
        group.add(key, 1);
    }

    fn close_revision(&mut self, reporter: &mut dyn Reporter) {
        let Some(activity) = self.open.take() else { return };
        let (revision, deletes) = (activity.revision, &activity.deletes);
        if deletes.count == 1 && namespace_named_by(&deletes.prefix).is_some() {
            // The preceding state has only an empty, terminating namespace.
            self.namespaces.push((revision, deletes.prefix.clone()));
        } else {
            self.deletions.observe(&activity);
            if deletes.count > 0 {
                self.deleted.add(&deletes.prefix, deletes.count);
                self.first_deletion.get_or_insert(revision);
            }
        }
        let entry = Activity::Revision(activity);
        if self.lists_all { self.table.entry(&entry, reporter) } else { self.recent.push(entry) }
    }

    fn suggest_restores(self, arguments: &History, oldest: i64, reporter: &mut dyn Reporter) {
        let connection = arguments.connection();
        let command = |prefix: &[u8], revision: i64| {
            let point = ["--revision".to_owned(), revision.to_string()];
            (revision >= oldest)
                .then(|| restore_command(prefix, &[&point[..], &connection[..]].concat()))
        };
        let largest = self.deletions.largest();
        for (rank, it) in largest.iter().enumerate() {
            let command = command(&it.keys.prefix, it.first_revision - 1);
            deletion(RevisionSource::Cluster, rank, it, command.as_deref(), reporter);
        }
        let KeyGroup { count, prefix } = &self.deleted;
        if *count > largest.iter().map(|it| it.keys.count).sum::<u64>()
            && let Some(revision) = self.first_deletion.map(|it| it - 1)
            && let Some(command) = command(prefix, revision)
        {
            if reporter.is_json() {
                let fields = json!({ "keys": count, "prefix": escape(prefix), "command": command });
                reporter.json_line("undo-all", fields);
            } else {
                reporter.line(&format!(
                    "\nThere were {count} deletions in all. To write back every key of revision {revision} that is missing now, run:\n    {command}"
                ));
            }
        }
        print_limits(reporter);
    }
}

/// The revision to restore is an earlier one, which only the history of the namespace's key shows.
fn print_namespace(arguments: &History, revision: i64, key: &[u8], reporter: &mut dyn Reporter) {
    let name = namespace_named_by(key).unwrap_or_default();
    let mut words = vec!["history".to_owned(), escape(key)];
    words.extend(arguments.since.iter().flat_map(|it| ["--since".to_owned(), it.to_string()]));
    let command = command_line(&[words, arguments.connection()].concat());
    if reporter.is_json() {
        let fields = json!({ "namespace": name, "revision": revision, "command": command });
        reporter.json_line("namespace", fields);
    } else {
        reporter.line(&format!(
            "\nKubernetes namespace {name} was deleted in revision {revision}. For the command that restores it with its objects, run:\n    {command}"
        ));
    }
}
