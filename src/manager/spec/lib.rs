//! Parses and validates `cluster.toml` (the spec) and `agent.toml`. [`load`] and [`parse`] return a
//! [`ClusterSpec`] with all defaults filled in, or every error in the file with its position and
//! code. [`agent_file::load`] does the same for `agent.toml`. Both are driven by the key table in
//! `keys`, which also generates the reference pages. [`edit`] changes the text of a spec and
//! preserves its comments.
//!
//! The crate also defines the values that the planner and the agents derive from a spec: the
//! [`Goal`] of a request, the [`Lineage`] record of a cluster generation, and the [`Launch`] that a
//! node process starts with. It is synchronous, starts no tasks and never writes files.

pub mod accounts;
mod address;
mod adoption;
pub mod agent_file;
mod allow;
mod ancestry;
mod auto_recovery;
mod backup;
pub mod choices;
mod cluster;
mod collisions;
mod diagnostic;
pub mod edit;
mod etcd_version;
mod flags;
mod goal;
mod http_urls;
mod ignored;
mod keys;
mod launch;
mod lineage;
mod load;
mod metrics;
mod node_limits;
mod nodes;
mod odd_spaces;
mod paths;
mod placement;
mod raw;
pub mod redaction;
mod schedule;
mod secrets;
mod sections;
pub mod settings;
mod store_url;
pub mod tls;
mod units;
mod unquoted;
mod variables;
mod window;

#[cfg(test)]
mod reference;
#[cfg(test)]
mod tests;

pub use address::{host_and_port, is_exposed_plaintext};
pub use adoption::{FoundNode, ListedNode, Surroundings, describe, differences};
pub use allow::{Allow, DATA_ROOTS, FILE_ROOTS, files_in_flags, files_read};
pub use ancestry::{Ancestry, ancestry};
pub use backup::{BackupSpec, Retention};
pub use cluster::{
    AuthSpec, Binary, ClusterSpec, DataPaths, HookSpec, LeaderPreference, NodeSpec, RecoveryMode,
    RecoverySpec, Relocation, SpaceSpec,
};
pub use diagnostic::{Code, Diagnostic, SpecErrors};
pub use flags::{ELECTION_MS, ELECTION_MS_MAX, HEARTBEAT_MS};
pub use goal::{ApplyOptions, Goal, GoalKind};
pub use ignored::IgnoredSetting;
pub use keys::ENTRY_VERSION_LEAST;
pub use launch::{Launch, LaunchChange, command_line, environment, launch};
pub use lineage::{InitialState, Joined, Lineage, first_incarnation};
pub use load::{Loaded, load, load_despite_errors, parse, parse_draft, state_dir};
pub use metrics::MetricsAddress;
pub use nodes::INCARNATION_FIRST;
pub use paths::AGENT_PORT;
pub use placement::{Placement, WeakPoint, weak_points};
pub use store_url::{StoreService, StoreUrl};
pub use variables::UNSUPPORTED_ARCH;
pub use window::{Window, closed_until};
