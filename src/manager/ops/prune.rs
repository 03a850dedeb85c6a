//! `backup prune`. It follows the retention of the applied spec, never that of the spec file.

use std::{collections::BTreeSet, path::PathBuf, sync::Arc};

use backup::{Directory, FileId, ListedLocation, evaluate, expiring, rules_for};
use spec::{BackupSpec, ClusterSpec};
use tonic::transport::Channel;
use wire::agentpb::{
    ListBackupsRequest, PruneBackupsRequest, PruneBackupsResponse, StoreListing,
    agent_client::AgentClient,
};

use crate::{
    audit::{self, Audited},
    catalog::discover::{BackupSource, list_cluster_backups, read_through},
    connect::{self, offline},
    environment::Environment,
    outcome::{Failure, NO_AGENT, Outcome, USAGE},
    session::Session,
};

/// The specs that one run compares.
#[derive(Debug)]
pub struct Pruning<'a> {
    source: &'a BackupSource,
    environment: Arc<Environment>,
    agent: Option<AgentClient<Channel>>,
    /// The applied spec. A preview uses the file if the applied spec is unknown.
    spec: ClusterSpec,
    rules: BackupSpec,
    /// The spec file and its rules, if their retention is not the applied one.
    draft: Option<(PathBuf, BackupSpec)>,
    /// Whether another host may hold a later spec.
    may_be_outdated: bool,
}

impl<'a> Pruning<'a> {
    /// Reads the applied spec from an agent, or else from this machine's state directory.
    ///
    /// # Errors
    /// The applied spec has no backups, or is unknown and this is no preview.
    pub async fn new(
        source: &'a BackupSource,
        is_preview: bool,
        session: &mut Session,
    ) -> Result<Self, Failure> {
        let (file, options) = (&source.spec_file, &source.agent_options);
        let (given, found) = connect::spec_or_applied(file, options).await?;
        let mut agent = match found {
            Some(agent) => Ok(agent),
            None => Box::pin(connect::require_agent(&given, options)).await,
        };
        let held = match &mut agent {
            Ok(agent) => connect::applied_spec(agent, "").await?,
            Err(_) => None,
        };
        let may_be_outdated = held.as_ref().is_none_or(|it| it.has_leader == Some(false))
            && !host::remote_hosts(&given).is_empty();
        let applied = match held {
            Some(held) => Some(spec::parse(held.source.as_ref(), &held.text)?),
            None => offline::state(&session.environment.disk, &given.agent.state_dir)?
                .spec
                .as_ref()
                .map(|it| spec::parse(it.source.as_ref(), &it.text))
                .transpose()?,
        };
        let spec = match applied.filter(|it| it.spec.name == given.name) {
            Some(applied) => applied.spec,
            None if is_preview => {
                let file = file.display();
                session.warning(&format!(
                    "the applied spec cannot be read, so this preview uses the retention in {file}"
                ));
                given.clone()
            }
            None => {
                let Failure { code, text, .. } =
                    agent.err().unwrap_or_else(|| Failure::new(USAGE, "the agent holds no spec"));
                let text = format!(
                    "nothing was deleted, because the applied retention is not known: {text}"
                );
                return Err(Failure::new(code, text));
            }
        };
        let rules = spec.backup.clone().ok_or_else(|| {
            Failure::new(USAGE, "the applied spec turns backups off, so nothing is pruned")
        })?;
        let draft = given.backup.filter(|it| !it.has_retention_of(&rules));
        if draft.is_some() {
            let effect = match is_preview {
                true => {
                    "The verdicts follow the applied one, and a note marks each further backup that the file would delete"
                }
                false => "`etcd-manager plan` shows the difference",
            };
            session.warning(&format!(
                "the retention in {} differs from the applied one, and is not used yet. {effect}",
                file.display()
            ));
        }
        let draft = draft.map(|rules| (file.clone(), rules));
        Ok(Self {
            source,
            environment: session.environment(),
            agent: agent.ok(),
            spec,
            rules,
            draft,
            may_be_outdated,
        })
    }

    /// Prints the verdict on each backup in every destination, and what the spec file would change.
    pub async fn preview(mut self, session: &mut Session) -> Result<Outcome, Failure> {
        let sources = match self.listed_by_agents(session).await? {
            Some(sources) => sources,
            None => self.listed_here(session).await?,
        };
        if sources.is_empty() {
            session.line("no backups were found");
        }
        for ListedLocation { store, inventory } in &sources {
            let Some(rules) = rules_for(&self.rules, store) else { continue };
            let (mut later, mut note) = (BTreeSet::new(), String::new());
            if let Some((file, draft)) = &self.draft
                && let Some(draft) = rules_for(draft, store)
            {
                let now = expiring(inventory, &rules, self.now_s());
                later = &expiring(inventory, &draft, self.now_s()) - &now;
                note = format!("deleted once {} is applied", file.display());
            }
            session.line(&format!("{}:", store.dir().display()));
            let verdicts = evaluate(&inventory.backups, &inventory.deltas, &rules, self.now_s());
            for (file, line) in verdicts.lines() {
                session.line(&if later.contains(&file) { format!("{line}; {note}") } else { line });
            }
            if let Some(FileId::Delta(last)) = later.last() {
                let (revision, time) = (last.end.revision, last.end.taken());
                let time = humantime::format_rfc3339_seconds(time);
                session.line(&format!("deltas up to revision {revision} ({time})  {note}"));
            }
        }
        Ok(Outcome::Done)
    }

    /// Has the agents prune. If none can, prunes from this process.
    pub async fn run(mut self, session: &mut Session) -> Result<Outcome, Failure> {
        if let Some(agent) = &mut self.agent {
            let answer = agent.prune_backups(PruneBackupsRequest {}).await?.into_inner();
            answer.lines.iter().for_each(|line| session.line(line));
            return outcome(&omissions(answer, !self.rules.stores.is_empty()));
        }
        let audited = Audited::start(None, "backup-prune", String::new(), session).await;
        let result = Box::pin(self.prune_here(session)).await;
        audited.end(audit::exit_status(&result), "", session).await;
        result
    }

    async fn prune_here(&self, session: &mut Session) -> Result<Outcome, Failure> {
        if self.may_be_outdated {
            let text = "nothing was deleted: no leader agent confirms that this host has the latest retention. Start the agents; they prune automatically";
            return Err(Failure::new(NO_AGENT, text));
        }
        let mut own = self.listed_here(session).await?;
        own.retain(|it| it.store.is_local() || it.store.bucket().is_some());
        if own.is_empty() {
            session.line("this machine has no backups to prune");
        }
        let mut errors = Vec::new();
        for ListedLocation { store, .. } in &own {
            let Some(rules) = rules_for(&self.rules, store) else { continue };
            let location = store.dir().display();
            match Directory::claim(store.clone()).prune(&rules, self.now_s(), drop) {
                Ok(verdicts) => {
                    session.line(&format!("{location}:"));
                    verdicts.lines().for_each(|(_, line)| session.line(&line));
                }
                Err(error) => errors.push(format!("{location}: {error}")),
            }
        }
        outcome(&errors)
    }

    /// The applied spec's destinations, as the hosts see them. `None` without an agent that lists them.
    async fn listed_by_agents(
        &mut self,
        session: &mut Session,
    ) -> Result<Option<Vec<ListedLocation>>, Failure> {
        let Some(agent) = &mut self.agent else { return Ok(None) };
        let Some(lineage) = connect::lineage(agent).await? else { return Ok(None) };
        let stores = StoreListing::Fresh.into();
        let request = ListBackupsRequest { stores, ..Default::default() };
        let Ok(answer) = agent.list_backups(request).await else { return Ok(None) };
        let (answer, mut sources) = (answer.into_inner(), Vec::new());
        answer.problems.iter().for_each(|problem| session.warning(problem));
        for listed in &answer.locations {
            sources.push(read_through(agent, listed, None, &self.environment)?);
        }
        sources.retain(|it| it.store.is_of(&self.spec.name, &lineage.uuid.to_string()));
        ListedLocation::merge_shared(&mut sources);
        Ok(Some(sources))
    }

    async fn listed_here(&self, session: &mut Session) -> Result<Vec<ListedLocation>, Failure> {
        let backups = Box::pin(list_cluster_backups(self.source, session));
        Ok(backups.await?.catalog.sources().to_vec())
    }

    fn now_s(&self) -> u64 {
        base::unix_ms(self.environment.clock.wall()) / 1000
    }
}

/// Everything that the agents have not pruned.
fn omissions(answer: PruneBackupsResponse, has_stores: bool) -> Vec<String> {
    let stores = (has_stores && !answer.covers_stores).then(|| {
        "only the leader agent prunes the object stores, and it did not take part".to_owned()
    });
    answer.errors.into_iter().chain(answer.warnings).chain(stores).collect()
}

fn outcome(errors: &[String]) -> Result<Outcome, Failure> {
    if errors.is_empty() {
        return Ok(Outcome::Done);
    }
    let errors = errors.join("; ");
    Err(Failure::failed(format!(
        "not everything was pruned: {errors}. Fix the cause, then run the command again"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_skipped_host_or_store_fails_the_command() {
        let passes = |skipped: &[&str], covers_stores, has_stores| {
            let warnings = skipped.iter().map(ToString::to_string).collect();
            let answer = PruneBackupsResponse { warnings, covers_stores, ..Default::default() };
            outcome(&omissions(answer, has_stores)).is_ok()
        };
        assert!(passes(&[], true, true) && passes(&[], false, false));
        assert!(!passes(&["host b"], true, true));
        assert!(!passes(&[], false, true));
    }
}
