//! Bootstraps mixed clusters through a discovery service (a stock etcd with the v2 API) or SRV
//! records.

mod dns;
mod service;
