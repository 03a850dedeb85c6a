//! Answers from the records on disk when no agent is running: the control state, the plan, and
//! whether any node runs.

use std::{path::Path, sync::Arc};

use backup::Keyring;
use bucket::{Bucket, Credentials};
use control::{Control, ControlState};
use disk::Disk;
use host::HostSettings;
use plan::{History, Plan};
use spec::{ApplyOptions, ClusterSpec, Goal, agent_file};
use supervise::{NodeDir, Phase, left_behind};

use crate::{
    environment::Environment,
    outcome::{Failure, REFUSED, UNREADABLE},
};

/// Reads the committed control state. Returns an empty state only if there is certainly none (R13).
pub fn state(disk: &Arc<dyn Disk>, state_dir: &Path) -> Result<ControlState, Failure> {
    Control::read(disk, &state_dir.join("control"))
        .map_err(|error| Failure::new(UNREADABLE, base::ErrorChain(&error).to_string()))
}

/// Whether every node is stopped and the next agent would start none.
pub fn is_stopped(disk: &Arc<dyn Disk>, state_dir: &Path) -> Result<bool, Failure> {
    let state = state(disk, state_dir)?;
    let is_down = |name: &String| {
        let phase = left_behind(&NodeDir::of(state_dir, name), &**disk).phase;
        matches!(phase, Phase::Stopped | Phase::Held)
    };
    Ok(state.nodes.keys().all(|name| !state.is_desired(name) && is_down(name)))
}

/// Plans an apply, starting with the agent. Also returns notes on the backup destinations.
pub(crate) async fn plan(
    spec: &ClusterSpec,
    environment: &Environment,
) -> Result<(Plan, plan::Observation, String), Failure> {
    let state_dir = &spec.agent.state_dir;
    let state = state(&environment.disk, state_dir)?;
    let mut notes = check_backups(spec, &state, environment)
        .map_err(|why| Failure::new(REFUSED, format!("[backup]: {why}")))?;

    let v2 = spec.backup.as_ref().and_then(|_| agent::v2_warning(spec, None));
    notes.extend(v2.map(|warning| format!("warning: {warning}\n")));
    // Resolve links, as the agent does.
    let whole = state_dir.canonicalize().or_else(|_| std::path::absolute(state_dir));
    let settings = HostSettings {
        manager: environment.manager.clone(),
        state_dir: state_dir.clone(),
        records: agent_file::default_record_dir(&whole.unwrap_or_default()),
        disk: environment.disk.clone(),
        clock: environment.clock.clone(),
    };
    let observation = agent::observe_left_behind(&settings, spec, &state).await;
    // Members that still have their data need `adopt`, not a restore.
    let has_data = |node: &plan::NodeObservation| {
        matches!(node.data_dir.known(), Some(plan::DataDir::Formed { .. }))
    };
    if state.formed_lineage().is_none() && !observation.nodes.iter().any(has_data) {
        notes += &agent::earlier_backups(&environment.disk, spec, &buckets(spec, environment));
    }
    // No step has been taken for a spec that exists only as a file.
    let mut history = History { is_started: false, ..host::history(&state) };
    history.stopped.clear();
    let mut plan =
        plan::plan(&Goal::Converge(ApplyOptions::default()), spec, &observation, &history);
    let declared = &state.accounts.declared;
    if !spec.accounts.is_empty() || !declared.is_empty() {
        let state = &plan::Fact::Unknown("no agent is running".to_owned());
        plan::accounts::Input {
            spec,
            observation: &observation,
            history: &history,
            declared,
            state,
        }
        .extend(&mut plan);
    }
    Ok((plan, observation, notes))
}

/// The object stores that can be opened. The probe reports the others.
fn buckets(spec: &ClusterSpec, environment: &Environment) -> Vec<Bucket> {
    let Some(desired) = &spec.backup else { return Vec::new() };
    let (disk, file) = (&*environment.disk, desired.credentials_file.as_deref());
    let open =
        |url| Bucket::open(url, &Credentials::load(url, disk, file, &environment.variables)?);
    desired.stores.iter().filter_map(|url| open(url).ok()).collect()
}

/// Loads the key file and probes the new object stores, if `[backup]` changes.
fn check_backups(
    spec: &ClusterSpec,
    state: &ControlState,
    environment: &Environment,
) -> Result<String, String> {
    let now = state
        .spec
        .as_ref()
        .and_then(|it| spec::parse(it.source.as_ref(), &it.text).ok()?.spec.backup);
    let Some(desired) = spec.backup.as_ref().filter(|_| spec.backup != now) else {
        return Ok(String::new());
    };
    let disk = &*environment.disk;
    if let Some(file) = &desired.key_file {
        let keyring =
            Keyring::load(disk, file, &desired.recipients).map_err(|it| it.to_string())?;
        keyring.check().map_err(|error| format!("`recipients`: {error}"))?;
    }
    let notes = desired.new_stores(now.as_ref()).into_iter().map(|url| {
        Credentials::load(url, disk, desired.credentials_file.as_deref(), &environment.variables)
            .and_then(|credentials| Bucket::open(url, &credentials))
            .map_err(|it| it.to_string())
            .and_then(|bucket| bucket.probe().map_err(|it| it.to_string()))
            .map(|caveats| caveats.iter().map(|caveat| caveat.note(url)).collect::<String>())
            .map_err(|why| format!("{url}: {why}"))
    });
    notes.collect()
}
