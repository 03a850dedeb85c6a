//! The system tests, which run real processes on real disks and compare etcd-node with stock etcd.
//! See docs/internals/testing.md.
#![expect(clippy::tests_outside_test_module, reason = "a test program holds nothing else")]

mod crash;
mod endurance;
mod etcdctl;
mod harness;
mod manager;
mod multi_host;
mod node;
mod packaging;
mod released;
mod scripts;
mod stock;
mod tls;
mod violations;
