//! Plans: the start table by enumeration, and stories of a cluster as plans kept for review.

mod changes;
mod comparison;
mod destroy;
mod lifetimes;
mod model;
mod places;
mod random;
mod rights;
mod stories;
mod totality;
mod verbs;
mod zones;
