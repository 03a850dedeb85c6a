//! `etcdctl`: the command-line client for any etcd cluster.
