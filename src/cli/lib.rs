//! The command line: parses, asks an agent, prints; `pki` works on files alone. It decides nothing.

mod adopt;
mod archives;
mod arguments;
mod backups;
mod chosen;
mod connect;
mod control;
mod defrag;
mod destroy;
mod diff;
mod events;
mod exact;
mod key_text;
mod lease_warning;
mod listed;
mod logs;
mod member;
mod meter;
mod offline;
mod options;
mod outcome;
mod pki;
mod recover;
mod requests;
mod restore;
mod run;
mod run_agent;
mod screen;
mod variables;

#[cfg(test)]
mod released;

#[cfg(test)]
#[path = "../plan/fixture.rs"]
#[expect(dead_code, reason = "tests of the plan use the rest")]
mod fixture;

pub use arguments::command;
pub use options::Environment;
pub use outcome::exit_codes;
pub use run::run;
