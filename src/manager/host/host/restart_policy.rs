//! Decides whether a node that has exited is restarted automatically, and with which configuration.

use std::sync::{Arc, Weak};

use spec::{Binary, InitialState};
use supervise::{RestartLimits, RestartPolicy, RestartRefusal, ShimConfig};

use super::{Host, HostSettings, awaited_restore};
use crate::{
    boot::ejected,
    start_error::StartError,
    storage::{data_dir, node_records},
};

/// A [`RestartPolicy`] backed by the committed control state.
pub(super) struct CommittedPolicy {
    pub(super) host: Weak<Host>,
}

impl RestartPolicy for CommittedPolicy {
    fn limits(&self) -> RestartLimits {
        let spec = self.host.upgrade().and_then(|host| host.spec().ok().flatten());
        spec.map_or_else(RestartLimits::default, |spec| RestartLimits {
            backoff_min: spec.supervise.backoff_min,
            backoff_max: spec.supervise.backoff_max,
            restart_limit: spec.supervise.restart_limit,
            restart_window: spec.supervise.restart_window,
        })
    }

    fn restart_config(&self, last: &ShimConfig) -> Result<ShimConfig, RestartRefusal> {
        let host = self.host.upgrade().ok_or(StartError::AgentStopping)?;
        Ok(host.restart_config(last)?)
    }

    fn is_data_missing(&self, last: &ShimConfig) -> bool {
        let lost = |host: Arc<Host>| data_dir::lost(&*host.settings.disk, &last.paths());
        self.host.upgrade().and_then(lost).is_some()
    }

    fn is_desired(&self, node: &str) -> bool {
        self.host.upgrade().is_some_and(|host| {
            host.control.state().is_desired_in_boot(node, host.boot_id().as_deref())
        })
    }

    fn is_adopted(&self) -> bool {
        let state = self.host.upgrade().map(|host| host.control.state());
        state.and_then(|state| state.lineage()?.adopted).is_some()
    }
}

impl Host {
    /// Derives the order for a restart from the last one: the same launch, or the previous one if an unconfirmed restart failed.
    ///
    /// A restart never uses initial state `new` once the cluster is formed (R2). It is refused if the data or WAL directory is missing,
    /// as after a lost disk or an interrupted move (R17), or if the member record forbids it.
    pub(crate) fn restart_config(&self, last: &ShimConfig) -> Result<ShimConfig, StartError> {
        ejected::check_is_managed(&last.data_dir)?;
        let state = self.control.state();
        if state.node(&last.node).and_then(|it| it.conversion).is_some_and(|it| it.awaits_start) {
            return Err(StartError::Unconverted);
        }
        let mut config = ShimConfig { skips_initial_check: false, ..last.clone() };
        let before = state.goes_back_to(&last.node).and_then(|it| it.again(&last.launch).ok());
        config.launch = before.unwrap_or(config.launch);
        self.permits(&config)?;
        let lineage = state.lineage().ok_or(StartError::NotBootstrapped)?;
        let formed = state.node(&last.node).is_some_and(|node| node.member.is_some())
            || lineage.initial_state == InitialState::Existing;
        let HostSettings { disk, records, manager, .. } = &self.settings;
        if let Some(path) = data_dir::lost(&**disk, &last.paths()).filter(|_| formed) {
            return Err(StartError::DataMissing { path });
        }
        // A restart needs no quorum of agents, so the host's own record must allow it (R3, R13, R17).
        let verdict =
            node_records::record_verdict(disk, records, Some(lineage), &last.node, &last.data_dir);
        if let Some(refusal) = verdict.and_then(|verdict| verdict.forbids()) {
            return Err(refusal.into());
        }
        // An agent that was killed during a recovery may have installed a directory that has no record yet.
        if config.launch.binary == Binary::InTree.resolve(manager) {
            self.prepare_record(&config)?;
        }
        self.admit(&config)?;
        let variable = "ETCD_INITIAL_CLUSTER_STATE".to_owned();
        config.launch.environment.insert(variable, lineage.initial_state.as_str().to_owned());
        config.launch.environment.extend(awaited_restore(&state));
        Ok(config)
    }
}
