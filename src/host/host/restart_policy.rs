//! Whether a node that has ended is started again without an order, and with what.

use std::sync::{Arc, Weak};

use spec::{Binary, DataPlace, InitialState};
use supervise::{NodeDir, Record, RestartLimits, RestartPolicy, ShimOrder};

use super::{Host, awaited_restore};
use crate::storage::node_records;

/// Answers the supervisors' questions from the committed state.
pub(super) struct CommittedPolicy {
    pub(super) host: Weak<Host>,
}

impl Host {
    /// Restarts a node that its initial corruption check bars, this once without the check.
    pub(crate) async fn start_unchecked(self: &Arc<Self>, name: &str) -> Result<String, String> {
        let node = self.node(name).ok_or("it is not supervised here")?;
        let last = NodeDir::of(&self.settings.state_dir, name).read_order(&*self.settings.disk);
        let Record::Known(last) = last else {
            return Err("its last order is unreadable".to_owned());
        };
        let run = node.state.borrow().phase.running().map(|run| run.run);
        let serves = {
            let probe = node.probe.borrow();
            probe.was_ready && probe.run == run
        };
        if run.is_some() && (last.skips_initial_check || serves) {
            return Ok("is already past its initial corruption check".to_owned());
        }
        if !self.control.state().is_wanted(name) {
            return Err("the operator stopped it".to_owned());
        }
        let order = CommittedPolicy { host: Arc::downgrade(self) }.restart_order(&last)?;
        // A barred etcd spends most of its time in the check, waiting for other barred members.
        node.supervisor.stop().await?;
        node.supervisor.start(ShimOrder { skips_initial_check: true, ..order }).await?;
        Ok("is started without its initial corruption check, so that a majority can be found"
            .to_owned())
    }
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

    /// The same launch again, or after a failed trial the one before it; but never with `new` once the cluster was formed
    /// (R2), never on what a lost disk or a move in its middle left of a member's data dir and log (R17), and never against
    /// the word of its record.
    fn restart_order(&self, last: &ShimOrder) -> Result<ShimOrder, String> {
        let host = self.host.upgrade().ok_or("the agent ends")?;
        let state = host.control.state();
        let mut order = ShimOrder { skips_initial_check: false, ..last.clone() };
        let before = state.goes_back_to(&last.node).and_then(|it| it.again(&last.launch).ok());
        order.launch = before.unwrap_or(order.launch);
        host.permits(&order)?;
        let lineage = state.lineage().ok_or("no lineage is recorded (R2)")?;
        let formed = state.node(&last.node).is_some_and(|node| node.member.is_some())
            || lineage.initial_state == InitialState::Existing;
        let (data_dir, wal_dir) = (last.data_dir.clone(), last.wal_dir.clone());
        let place = DataPlace { data_dir, wal_dir };
        if let Some(lost) =
            crate::storage::data_dir::lost(&*host.settings.disk, &place).filter(|_| formed)
        {
            return Err(format!(
                "{} lost what it held; the node starts when its data is back",
                lost.display()
            ));
        }
        // No group is asked for this: the host's own record must allow it (R3, R13, R17).
        let settings = &host.settings;
        let asked = (last.node.as_str(), last.data_dir.as_path());
        if let Some(why) =
            node_records::record_verdict(&settings.disk, &settings.records, Some(lineage), asked)
                .and_then(|word| word.forbids())
        {
            return Err(why);
        }
        // An agent that was killed in the middle of a recovery may have put a dir into place that has none yet.
        if order.launch.binary == Binary::InTree.resolve(&settings.manager) {
            host.prepare_record(&order)?;
        }
        let variable = "ETCD_INITIAL_CLUSTER_STATE".to_owned();
        order.launch.environment.insert(variable, lineage.initial_state.as_str().to_owned());
        order.launch.environment.extend(awaited_restore(&state));
        Ok(order)
    }

    fn is_data_missing(&self, last: &ShimOrder) -> bool {
        let lost =
            |host: Arc<Host>| crate::storage::data_dir::lost(&*host.settings.disk, &last.place());
        self.host.upgrade().and_then(lost).is_some()
    }

    fn is_wanted(&self, node: &str) -> bool {
        self.host.upgrade().is_some_and(|host| host.control.state().is_wanted(node))
    }

    fn is_adopted(&self) -> bool {
        let state = self.host.upgrade().map(|host| host.control.state());
        state.and_then(|state| state.lineage()?.adopted).is_some()
    }
}
