//! Texts that are matched across processes and releases. Do not reword them.
//!
//! The replicated event log stores a node event as plain text. Every agent recognises
//! the events after which a node is down by these prefixes.

const EXITED: &str = "ended: ";
const NOT_RESTARTED: &str = "not restarted: ";

/// Lower-case fragments of the fatal messages of `etcd-node` by which its exits are classified. These causes have no
/// exit status of their own, and the node may be of another release than the agent.
pub(crate) mod node_log {
    pub(crate) const RECORD_UNWRITABLE: &str = "the record cannot be written";
    pub(crate) const DATA_DIR_IN_USE: &str = "data dir is in use";
    pub(crate) const NO_DATABASE_COPY: &str = "no other member gives its key space now";
    pub(crate) const WAL_CORRUPT: &str = " is corrupt at offset ";
    /// The leader has shown that the log lacks acknowledged entries.
    pub(crate) const LOG_LOST: &str = "the disk was lost or rolled back";
    /// Follows the reason for rejecting the configuration.
    pub(crate) const HELP_HINT: &str = "see 'etcd-node --help'";
}

pub(crate) fn exit_event(details: &str) -> String {
    format!("{EXITED}{details}")
}

pub(crate) fn restart_refused_event(reason: &str) -> String {
    format!("{NOT_RESTARTED}{reason}")
}

/// Whether a node is down after the event with this text.
#[must_use]
pub fn is_down_event(text: &str) -> bool {
    [EXITED, NOT_RESTARTED].iter().any(|prefix| text.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn down_events_keep_the_prefixes_that_released_agents_match() {
        assert_eq!(exit_event("x"), "ended: x");
        assert_eq!(restart_refused_event("x"), "not restarted: x");
        assert!(is_down_event("ended: stopped: signal 15 (SIGTERM)"));
        assert!(is_down_event("not restarted: x"));
        assert!(!is_down_event("started as pid 7"));
    }
}
