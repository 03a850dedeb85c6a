//! The operations that run on the operator's machine instead of in an agent: finding agents, reading
//! backups, setting up hosts, restoring, migrating and diagnosing.
//!
//! This crate parses no arguments and uses no terminal. An operation takes a plain request and a
//! [`session::Session`]. Its output and questions go to the session's [`reporter::Reporter`], which the
//! `cli` crate implements.

pub mod audit;
pub mod backup_setup;
pub mod ca_archive;
pub mod catalog;
pub mod certificates;
pub mod cleaner;
pub mod connect;
pub mod consent;
pub mod control_group;
pub mod doctor;
pub mod drill;
pub mod dry_run;
pub mod endpoints;
pub mod environment;
pub mod host_files;
pub mod invocation;
pub mod key_history;
pub mod manual;
pub mod migrate;
pub mod migrate_v2;
pub mod offboarding;
pub mod outcome;
pub mod own_certificate;
pub mod planning;
mod private_dir;
pub mod provision;
pub mod prune;
pub mod rebuild;
pub mod reporter;
pub mod rescue;
pub mod restore;
pub mod scratch;
pub mod session;
pub mod unmanaged;
pub mod workstation;
