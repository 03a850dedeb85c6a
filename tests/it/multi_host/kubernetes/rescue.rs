//! Rescues the store of a real API server after its disk has lost writes.

use std::fs;

use anyhow::{Result, ensure};
use disk::RealDisk;

use super::{control_plane::ControlPlane, names};
use crate::harness::{
    damage::mixed,
    hosts::Hosts,
    oracle::{self, Kind},
    safety::ensure_safety_eq,
};

/// Every object, except those that an API server writes when it starts.
const READ: &str = "kinds=$(kubectl api-resources --verbs list -o name | grep -v '^leases\\|^events\\|^endpoint\\|^componentstatuses' | sort | paste -sd,)
kubectl get $kinds -A -o yaml";
/// After a restore, the log does not reach back to the first write.
const SHORTEN_LOG: &str = "mv /var/lib/etcd /var/lib/first
etcd-node restore /var/lib/first --for-etcd=3.6 --data-dir=/var/lib/etcd --bump-revision=1000 --mark-compacted";
const RESCUE: &str = "etcd-node image --data-dir /var/lib/etcd --out refused.db && exit 1
etcd-manager rescue /var/lib/etcd --to rescued.db >report || [ $? = 11 ]
cat report
grep '^etcd-node' report | bash -e
mv /var/lib/etcd /var/lib/damaged
mv control-plane.restored /var/lib/etcd";

#[test]
fn soak_every_object_of_a_rescued_api_server_is_unchanged() -> Result<()> {
    let hosts = Hosts::apart(0, 0)?;
    let (plane, etcd) = (ControlPlane::new(&hosts)?, oracle::server(Kind::Real36)?);
    let ours = oracle::manager().with_file_name("");
    let run = |script: &str| plane.run(&format!("PATH=$PATH:{}\n{script}", ours.display()));
    let start = || anyhow::Ok((plane.start_pod("etcd", &etcd)?, plane.start_api_server()?));
    plane.configure("")?;
    let pods = start()?;
    plane.write(&names("old", 30), &"first ".repeat(500))?;
    drop(pods);
    run(SHORTEN_LOG)?;

    let pods = start()?;
    let database = hosts.spec().with_file_name("lib/etcd/member/snap/db");
    let old = fs::read(&database)?;
    plane.write(&names("old", 15), &"second ".repeat(900))?;
    plane.write(&names("new", 100), &"third ".repeat(100))?;
    run("kubectl delete configmap old-3 old-20 new-7; kubectl create deployment web --image web")?;
    let expected = run(READ)?;
    ensure!(expected.matches("\n- apiVersion").count() > 300, "{expected}");
    drop(pods);

    disk::replace(&RealDisk, &database, &mixed(&old, &fs::read(&database)?, 1))?;
    println!("{}", run(RESCUE)?);
    let _pods = start()?;
    ensure_safety_eq!(run(READ)?, expected);
    Ok(())
}
