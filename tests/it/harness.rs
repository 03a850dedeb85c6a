//! The harness of the system tests: real processes on free loopback ports, temporary directories
//! and bounded waits.

pub(crate) mod api;
pub(crate) mod cgroup;
pub(crate) mod child;
pub(crate) mod choices;
pub(crate) mod cluster;
pub(crate) mod ctl;
pub(crate) mod damage;
pub(crate) mod documents;
pub(crate) mod flip;
pub(crate) mod grow;
pub(crate) mod history;
pub(crate) mod hosts;
pub(crate) mod http;
pub(crate) mod logs;
pub(crate) mod lossy;
pub(crate) mod manager;
pub(crate) mod mount;
pub(crate) mod netns;
pub(crate) mod oracle;
pub(crate) mod panics;
pub(crate) mod past_backups;
pub(crate) mod phrases;
pub(crate) mod ports;
pub(crate) mod reference;
pub(crate) mod release;
pub(crate) mod s3;
pub(crate) mod safety;
pub(crate) mod skip;
pub(crate) mod soak;
pub(crate) mod store_servers;
pub(crate) mod switch;
pub(crate) mod values;
pub(crate) mod wait;

/// Prints a line to the test's output.
pub(crate) fn note(line: &str) {
    eprintln!("{line}");
}
