//! Planner tests: an enumeration of the start table, property tests, and snapshots of plans.

mod changes;
mod comparison;
mod destroy;
mod learners;
mod lifetimes;
mod model;
mod paths;
mod random;
mod releases;
mod rights;
mod stories;
mod totality;
mod verbs;
mod without_data;
mod zones;
