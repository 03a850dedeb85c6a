//! Copies the cluster's API v2 keys into v3, verifies the copies, and optionally deletes the
//! v2 data after a backup.
//!
//! The only state is the v2 index of the last copy (`record`).
//! Each run reads the v2 keys (`source`), compares them with v3 (`copy`) and
//! does what is left (`plan`), so it can be interrupted and repeated at any point.

mod copy;
mod delete;
mod plan;
mod record;
mod source;

use std::{path::PathBuf, time::Duration};

use base::v2::V2Keys;
use serde::Serialize;
use tokio::signal::unix::{SignalKind, signal};

use self::{
    delete::Deleter,
    plan::{Action, Pair, Policy, Summary, listed},
    source::V2Source,
};
use crate::{
    audit::Audited,
    catalog::key_text::{Prefix, escape, key_count},
    connect::options::AgentOptions,
    outcome::{Failure, HELD, OK, Outcome, REFUSED},
    reporter::Output,
    restore::prefix::{cluster::Cluster, plan::Tally},
    session::Session,
};

const INTERRUPTED: &str = "interrupted. Run the same command to resume";
const HAS_USERS: &str = "warning: the cluster has v2 users or roles. They are neither copied nor deleted, and they stop an upgrade to 3.6. See \"API v2 data\" in docs/changes/upgrades.md";
const NEXT_STEPS: &str = "To upgrade to 3.6, first remove `enable-v2` from the spec and apply it";

/// The settings of a migration from API v2 to v3.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub struct MigrateV2Request {
    /// Put this before each v2 path to form its v3 key.
    pub prefix: Prefix,
    /// Replace v3 keys that differ from their v2 keys, instead of refusing to copy.
    pub overwrite: bool,
    /// Verify the copies, take a backup, and then delete the v2 keys and directories.
    pub delete: bool,
    /// The v2 index that an earlier run printed. Overrides the recorded one.
    pub copied_at: Option<u64>,
    /// Accept `prefix` although at least half of the earlier copies have changed.
    pub accept_v3_changes: bool,
    /// Show what would be copied and deleted, and change nothing.
    pub dry_run: bool,
    /// The cluster's name, to confirm `delete` or `overwrite` without a prompt.
    pub confirm: Option<String>,
    /// Time limit, from the first write.
    pub timeout: Duration,
    pub output: Output,
    pub agent_options: AgentOptions,
    pub spec_file: PathBuf,
}

/// The `plan` line of `--output json`.
#[derive(Serialize)]
struct PlanLine<'a> {
    cluster: &'a str,
    prefix: String,
    keys: usize,
    directories: usize,
    #[serde(flatten)]
    summary: &'a Summary,
}

/// The last line of `--output json`.
#[derive(Debug, Default, Serialize)]
struct Report {
    exit_status: u8,
    text: String,
    /// The value for `--copied-at`. Set once all copies are verified.
    copied_at: Option<u64>,
    /// The backup that holds the deleted keys.
    backup: Option<String>,
    /// The v2 keys and directories that remain after `--delete`.
    remaining: Option<Tally>,
}

pub async fn run(arguments: &MigrateV2Request, session: &mut Session) -> Result<Outcome, Failure> {
    session.start_progress(arguments.output);
    let mut report = Report::default();
    let result = Box::pin(async {
        let (file, agent_options) = (&arguments.spec_file, &arguments.agent_options);
        let cluster = Cluster::connect(file, agent_options, &session.environment).await?;
        let source = V2Source::connect(file, agent_options).await?;
        let report = &mut report;
        let copied_at = arguments.copied_at;
        Box::pin(Job { arguments, cluster, source, copied_at, session, report }.run()).await
    });
    let result = result.await;
    if session.is_json() {
        (report.exit_status, report.text) = match &result {
            Ok(text) => (0, text.clone()),
            Err(failure) => (failure.code, failure.text.clone()),
        };
        session.json_line("result", report);
    } else if let Ok(text) = &result {
        session.line(text);
    }
    result.map(|_| Outcome::Done)
}

struct Job<'a> {
    arguments: &'a MigrateV2Request,
    cluster: Cluster,
    source: V2Source,
    /// The v2 index of an earlier copy, as given or recorded.
    copied_at: Option<u64>,
    session: &'a mut Session,
    report: &'a mut Report,
}

impl Job<'_> {
    /// Returns the final message.
    async fn run(&mut self) -> Result<String, Failure> {
        let arguments = self.arguments;
        self.session.step("Reading the v2 keys".to_owned());
        let keys = self.source.current().await?;
        if !keys.auth.is_empty() {
            self.session.aside(HAS_USERS);
        }
        let outdated = Box::pin(self.load_record(keys.index)).await?;
        let pairs = plan::pairs(&keys.nodes, &arguments.prefix.0);
        let actions = self.compare("Comparing with v3", &pairs, arguments.overwrite).await?;
        let summary = Summary::of(&pairs, &actions);
        self.print_plan(pairs.len(), keys.nodes.len() - pairs.len(), &summary);
        if keys.nodes.is_empty() {
            return Ok("The cluster has no v2 keys.".to_owned());
        }
        if let Some(index) = outdated.filter(|_| summary.create.count > 0) {
            let text = format!(
                "the keys were copied up to v2 index {index} before a restore or recovery, and v3 now lacks {}; nothing was changed. If the v2 keys are still those of that copy, pass `--copied-at {index}` to keep the changes of v3 clients. To copy all keys again, pass `--copied-at 0`",
                listed(&summary.create)
            );
            return Err(Failure::new(REFUSED, text));
        }
        self.check(&summary, keys.index)?;
        let deleter = if arguments.delete { Some(self.deleter(&keys).await?) } else { None };
        if arguments.dry_run {
            return Ok("Dry run: nothing was changed.".to_owned());
        }
        if arguments.delete || summary.overwrite.count > 0 {
            let action = if arguments.delete { "delete the v2 keys" } else { "overwrite v3 keys" };
            self.session.confirm_name(
                &self.cluster.spec.name,
                arguments.confirm.as_ref(),
                action,
            )?;
        }
        let verb = if arguments.delete { "move" } else { "copy" };
        self.cluster.admit(format!("{verb} the keys of API v2 to v3")).await?;
        let mut interrupts = signal(SignalKind::interrupt())?;
        let (agent, overwritten) = (Some(self.cluster.agent.clone()), summary.overwrite.count);
        let details = format!("{verb} to prefix {}, {overwritten} to overwrite", arguments.prefix);
        let audited = Audited::start(agent, "migrate-v2", details, self.session).await;
        let result = tokio::select! {
            _ = interrupts.recv() => Err(Failure::new(HELD, INTERRUPTED)),
            () = tokio::time::sleep(arguments.timeout) => {
                Err(Failure::failed("reached --timeout. Run the same command to resume"))
            }
            result = Box::pin(self.execute(&keys, &pairs, &actions, deleter)) => result,
        };
        audited.end(result.as_ref().map_or_else(|it| it.code, |_| OK), "", self.session).await;
        result
    }

    /// Uses the recorded index unless one was given. Returns a recorded index that may be outdated.
    async fn load_record(&mut self, v2_index: u64) -> Result<Option<u64>, Failure> {
        if self.copied_at.is_some() {
            return Ok(None);
        }
        let Some(record) = record::read(&mut self.cluster, &self.arguments.prefix.0).await? else {
            return Ok(None);
        };
        let index = record.copied_at;
        if !record.is_current(&self.cluster) || index > v2_index {
            return Ok(Some(index));
        }
        self.session.aside(&format!("An earlier run copied the keys up to v2 index {index}."));
        self.copied_at = Some(index);
        Ok(None)
    }

    async fn compare(
        &mut self,
        step: &str,
        pairs: &[Pair],
        overwrite: bool,
    ) -> Result<Vec<Action>, Failure> {
        self.session.step(step.to_owned());
        let policy = Policy { overwrite, copied_at: self.copied_at };
        copy::compare(&mut self.cluster, pairs, policy, self.session).await
    }

    fn print_plan(&mut self, keys: usize, directories: usize, summary: &Summary) {
        let (cluster, prefix) = (&self.cluster.spec.name, &self.arguments.prefix);
        if self.session.is_json() {
            let prefix = escape(&prefix.0);
            self.session
                .json_line("plan", PlanLine { cluster, prefix, keys, directories, summary });
            return;
        }
        self.session.line(&format!(
            "Cluster {cluster}, prefix {prefix}. v2 keys: {keys}, v2 directories: {directories}"
        ));
        for (label, tally) in [
            ("create", &summary.create),
            ("overwrite", &summary.overwrite),
            ("already copied", &summary.unchanged),
            ("changed in v3", &summary.changed_in_v3),
            ("deleted in v3", &summary.deleted_in_v3),
            ("expired", &summary.expired),
            ("conflict", &summary.conflicts),
        ] {
            if tally.count > 0 {
                self.session.line(&format!("  {label:<15} {}", listed(tally)));
            }
        }
    }

    fn check(&self, summary: &Summary, index: u64) -> Result<(), Failure> {
        if let Some(given) = self.arguments.copied_at.filter(|given| *given > index) {
            return Err(Failure::new(
                REFUSED,
                format!(
                    "--copied-at {given} is beyond the cluster's v2 index {index}; nothing was changed. Pass the index that an earlier run printed for this cluster"
                ),
            ));
        }
        if summary.conflicts.count > 0 {
            return Err(Failure::new(
                REFUSED,
                format!(
                    "v3 has a different value or lease for {}; nothing was changed. Choose another --prefix, or pass --overwrite to replace them. If v3 clients have changed the copies of an earlier run, pass the --copied-at that it printed",
                    listed(&summary.conflicts)
                ),
            ));
        }
        // Without these checks, a mistyped prefix would let --delete remove keys that have no copy.
        let has_copies = summary.unchanged.count + summary.changed_in_v3.count > 0;
        if summary.deleted_in_v3.count > 0 && !has_copies {
            return Err(Failure::new(
                REFUSED,
                format!(
                    "no copy from an earlier run exists under the prefix {}; nothing was changed. Pass the --prefix of that run, or `--copied-at 0` to copy the keys again",
                    self.arguments.prefix
                ),
            ));
        }
        if summary.is_prefix_doubtful() && !self.arguments.accept_v3_changes {
            return Err(Failure::new(
                REFUSED,
                format!(
                    "at least half of the earlier run's copies are missing or different under the prefix {}; nothing was changed. Pass the --prefix of that run. If the prefix is correct and v3 clients have changed these keys, add --accept-v3-changes. To copy all keys again, pass `--copied-at 0`",
                    self.arguments.prefix
                ),
            ));
        }
        Ok(())
    }

    async fn deleter(&self, keys: &V2Keys) -> Result<Deleter, Failure> {
        let since = self.copied_at.filter(|index| *index > 0);
        let written = since.map_or_default(|index| plan::written_since(&keys.nodes, index));
        if written.count > 0 {
            let text = format!(
                "cannot delete the v2 keys: since the last copy, a v2 client has written {}; nothing was changed. Switch that client to API v3, or stop it. Then copy its keys by running the command without `--delete`",
                listed(&written)
            );
            return Err(Failure::new(REFUSED, text));
        }
        if self.cluster.spec.backup.is_none() {
            let text = "--delete takes a backup first, but the spec turns backups off; nothing was changed. Remove `enabled = false` under [backup], and apply it";
            return Err(Failure::new(REFUSED, text));
        }
        Deleter::connect(self.cluster.clone(), &self.session.environment).await
    }

    async fn execute(
        &mut self,
        keys: &V2Keys,
        pairs: &[Pair],
        actions: &[Action],
        deleter: Option<Deleter>,
    ) -> Result<String, Failure> {
        copy::write(&mut self.cluster, pairs, actions, self.session).await?;
        let verified = self.compare("Verifying the copies", pairs, false).await?;
        let Summary { create, conflicts, .. } = Summary::of(pairs, &verified);
        if let Some(tally) = [conflicts, create].iter().find(|tally| tally.count > 0) {
            return Err(Failure::failed(format!(
                "a v3 client has changed or deleted {} during the copy. No v2 key was deleted. Stop that client, then run the same command",
                listed(tally)
            )));
        }
        let copied_at = keys.index;
        self.report.copied_at = Some(copied_at);
        Box::pin(record::write(&mut self.cluster, &self.arguments.prefix.0, copied_at)).await?;
        match deleter {
            Some(deleter) => Box::pin(self.delete(keys, pairs, &verified, deleter)).await,
            None => Ok(format!(
                "The copy is complete and verified up to v2 index {copied_at}. To delete the v2 keys, run the command with `--delete`."
            )),
        }
    }

    async fn delete(
        &mut self,
        keys: &V2Keys,
        pairs: &[Pair],
        verified: &[Action],
        mut deleter: Deleter,
    ) -> Result<String, Failure> {
        self.session.step("Taking a backup".to_owned());
        let backup =
            Box::pin(self.source.back_up(keys, &self.cluster.lineage, self.session)).await?;
        self.report.backup = Some(backup.to_string());
        // Printed before the first deletion, so that the name survives any interruption.
        self.session.aside(&format!(
            "Note the name of backup {backup}. If you repeat the command, its next backup lacks the v2 keys that this run deletes."
        ));
        if let Some(age) = self.cluster.spec.backup.as_ref().and_then(|it| it.keep.max_age) {
            self.session.aside(&format!(
                "warning: `max-age` prunes this backup after {}. To keep it, run `etcd-manager backup export --id {backup} FILE`",
                humantime::format_duration(age)
            ));
        }
        // A deletion's condition covers the key, but not the TTLs of its directories.
        let current = self.source.current().await?.nodes;
        let saved = plan::pairs(&current, &self.arguments.prefix.0);
        let mut changed = plan::written_since(&current, keys.index);
        plan::deleted_since(pairs, &saved).for_each(|pair| changed.add(pair.v2_key.as_bytes()));
        if changed.count > 0 {
            return Err(Failure::failed(format!(
                "cannot delete the v2 keys: a v2 client has changed {} during this run. No v2 key was deleted. Switch that client to API v3, or stop it. Then copy its keys by running the command without `--delete`",
                listed(&changed)
            )));
        }
        self.session.step("Deleting the v2 keys".to_owned());
        let deletable = plan::deletable(pairs, verified, &saved);
        deleter.keys(&deletable, self.session).await?;
        deleter.directories(&self.source.current().await?.nodes, &keys.nodes).await?;
        let mut left = self.source.current().await?.nodes;
        // Keys come first, because they are the reason why their directories remain.
        left.sort_by_key(|node| node.value.is_none());
        let remaining = self.report.remaining.insert(Tally::default());
        left.iter().for_each(|node| remaining.add(node.key.as_bytes()));
        if !left.is_empty() {
            return Err(Failure::failed(format!(
                "kept {} in v2 that changed after the copy or have yet to expire. Backup {backup} holds the keys that this run deleted. Stop the v2 clients, then run the same command",
                listed(remaining)
            )));
        }
        // `left` comes from a replay of the log, which can differ from a stock member's own state.
        deleter.served().await?.iter().for_each(|name| remaining.add(name.as_bytes()));
        if remaining.count > 0 {
            return Err(Failure::failed(format!(
                "the cluster still serves {} in v2. Backup {backup} holds the keys that this run deleted. Stop the v2 clients and run the same command. If it finds no v2 keys, see \"Names that are not UTF-8\" in docs/start/migrate-v2.md",
                listed(remaining)
            )));
        }
        let removed = Box::pin(record::remove(&mut self.cluster, &self.arguments.prefix.0)).await;
        if let Err(failure) = removed {
            self.session.aside(&format!("warning: {}", failure.text));
        }
        Ok(format!(
            "The v2 keys are copied and deleted. Backup {backup} holds the {} that this run deleted. {NEXT_STEPS}.",
            key_count(deletable.len() as u64)
        ))
    }
}
