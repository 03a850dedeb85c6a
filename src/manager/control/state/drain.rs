//! Folds drain entries into the state, and releases the lock of members that no longer exist.

use std::collections::BTreeSet;

use crate::{
    drain::{Drain, DrainEntry, DrainPhase},
    state::{ControlState, Rejected},
};

impl ControlState {
    /// Whether a drain keeps the node stopped.
    #[must_use]
    pub fn is_drained(&self, node: &str) -> bool {
        self.drain.as_ref().is_some_and(|it| it.keeps_nodes_down() && it.nodes.contains(node))
    }

    /// The nodes that a drain keeps stopped.
    #[must_use]
    pub fn drained(&self) -> BTreeSet<String> {
        let drain = self.drain.as_ref().filter(|it| it.keeps_nodes_down());
        drain.map_or_default(|it| it.nodes.clone())
    }

    /// Whether the node should be running, given its host's boot ID. R14: after the reboot that a
    /// drain waits for, the host needs no further entry, and so no quorum, to start it.
    #[must_use]
    pub fn is_desired_in_boot(&self, node: &str, boot_id: Option<&str>) -> bool {
        let has_rebooted = self.drain.as_ref().is_some_and(|it| it.has_rebooted(boot_id));
        self.node(node).is_some_and(|it| it.desired == Some(true))
            && (has_rebooted || !self.is_drained(node))
    }

    /// Whether the node keeps the program of its last run, because upgrades wait for its drain.
    #[must_use]
    pub fn keeps_program(&self, node: &str) -> bool {
        let conversion = self.node(node).and_then(|it| it.conversion);
        self.drain.as_ref().is_some_and(|it| it.nodes.contains(node))
            && self.recovery.is_none()
            && conversion.is_none_or(|it| !it.awaits_start && it.revision <= self.reached_revision)
    }

    pub(super) fn apply_drain(&mut self, entry: &DrainEntry) -> Result<(), Rejected> {
        let changed = || Rejected::NotNow("another operation started first".to_owned());
        match entry {
            DrainEntry::Lock { drain, checked_at } => {
                let is_busy = self.goal.is_some()
                    || self.recovery.is_some()
                    || self.paused.is_some()
                    || self.defragmentation.is_some();
                if is_busy
                    || *checked_at != (self.goal_number, self.task_number)
                    || self.drain.as_ref().is_some_and(|held| held.host != drain.host)
                {
                    return Err(changed());
                }
                self.drain = Some(drain.clone());
            }
            DrainEntry::Advance { host, from, to, .. } => {
                let held = self.drain.take_if(|held| held.host == *host && held.phase == *from);
                let held = held.ok_or_else(changed)?;
                self.drain = to.map(|phase| Drain { phase, ..held });
            }
        }
        Ok(())
    }

    /// Releases the lock once none of its members remains.
    pub(super) fn retain_drained(&mut self, remains: impl Fn(&str) -> bool) {
        self.drain.take_if(|drain| {
            drain.nodes.retain(|node| remains(node));
            drain.nodes.is_empty()
        });
    }

    /// R19: a recovery starts drained nodes too, possibly under a new host name.
    pub(super) fn note_drained_start(&mut self, node: &str, host: &str) {
        if let Some(drain) = self.drain.as_mut().filter(|it| it.nodes.contains(node)) {
            host.clone_into(&mut drain.host);
            if drain.keeps_nodes_down() {
                drain.phase = DrainPhase::Suspended;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use spec::{ApplyOptions, Goal};

    use super::*;

    fn lock(host: &str, checked_at: (u64, u64)) -> DrainEntry {
        let (host, nodes) = (host.to_owned(), ["n1".to_owned()].into());
        let drain = Drain { host, nodes, boot_id: Some("a".to_owned()), ..Drain::default() };
        DrainEntry::Lock { drain, checked_at }
    }

    fn locked() -> ControlState {
        let mut state = ControlState::default();
        state.node_mut("n1").desired = Some(true);
        state.apply_drain(&lock("h1", (0, 0))).unwrap();
        state
    }

    #[test]
    fn the_lock_rejects_a_second_holder_and_an_outdated_check_r11() {
        let mut state = locked();
        state.apply_drain(&lock("h2", (0, 0))).unwrap_err();
        let held = state.drain.clone().unwrap();
        let outdated = Drain { phase: DrainPhase::Returning, ..held.clone() };
        state.apply_drain(&outdated.advance(None, "")).unwrap_err();
        state.apply_drain(&held.advance(None, "")).unwrap();
        state.task_number = 1;
        state.apply_drain(&lock("h2", (0, 0))).unwrap_err();
        state.apply_drain(&lock("h2", (0, 1))).unwrap();
    }

    #[test]
    fn only_a_new_boot_starts_a_drained_node_r14() {
        let mut state = locked();
        state.forget_stops(&Goal::Converge(ApplyOptions::default()));
        assert!(!state.is_desired("n1") && !state.is_desired_in_boot("n1", Some("a")));
        assert!(state.is_desired_in_boot("n1", Some("b")));
        state.forget_stops(&Goal::Stop { nodes: state.drained() });
        assert!(!state.is_desired_in_boot("n1", Some("b")), "`stop` outlasts the drain");
    }

    #[test]
    fn a_recovery_keeps_the_lock_and_a_removal_releases_it_r19() {
        let mut state = locked();
        state.note_drained_start("n1", "h1");
        state.retain_drained(|node| node != "n2");
        assert!(state.is_desired("n1") && state.drain.is_some());
        state.retain_drained(|node| node != "n1");
        assert_eq!(state.drain, None);
    }
}
