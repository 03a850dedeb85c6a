//! Tests complete transports over loopback: against each other, raw HTTP requests and a real etcd.

mod budget;
mod exchange;
mod puppet;
mod real_etcd;
mod snapshots;
mod status_codes;
mod streams;
mod world;
