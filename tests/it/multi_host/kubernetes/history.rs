//! Brings a deleted namespace of a real API server back from etcd's own history.

use anyhow::{Context, Result, ensure};

use super::control_plane::{ControlPlane, SOON};
use crate::harness::{
    hosts::Hosts,
    oracle::{self, Kind},
    safety::ensure_safety_eq,
    wait,
};

const KINDS: &str = "configmaps,secrets,serviceaccounts,services,deployments";
const CREATE: &str = "for name in shop shop-old; do
    kubectl create namespace $name
    kubectl -n $name create configmap settings --from-literal color=blue
    kubectl -n $name create secret generic db --from-literal password=secret
    kubectl -n $name create serviceaccount web
    kubectl -n $name create service clusterip web --clusterip None
    kubectl -n $name create deployment web --image web
done";
/// No controller manager runs, so the script also makes the calls of its namespace controller.
const DELETE: &str = r#"kubectl delete namespace $name --wait=false
kubectl -n $name delete $kinds --all
kubectl get namespace $name -o json | sed '/^ *"kubernetes"$/d' | kubectl replace --raw /api/v1/namespaces/$name/finalize -f -
kubectl wait --for=delete namespace/$name"#;
const FIND: &str = "cd /etc/kubernetes/pki/etcd
etcd-manager history --prefix /registry/namespaces/ --endpoints https://127.0.0.1:2379 \
    --cacert ca.crt --cert healthcheck-client.crt --key healthcheck-client.key";

#[test]
fn soak_a_deleted_namespace_returns_without_a_backup() -> Result<()> {
    let hosts = Hosts::apart(0, 0)?;
    let (plane, ours) = (ControlPlane::new(&hosts)?, oracle::manager().with_file_name(""));
    let run = |script: &str| {
        plane.run(&format!("PATH=$PATH:{}; kinds={KINDS}\n{script}", ours.display()))
    };
    // Runs the command in `report` that contains `text`.
    let paste = |report: &str, text: &str, more: &str| {
        println!("{report}");
        let command =
            report.lines().find(|it| it.starts_with("    etcd-manager") && it.contains(text));
        run(&format!("cd /etc/kubernetes/pki/etcd\n{} {more}", command.context(report.to_owned())?))
    };
    // Restored objects have a new `resourceVersion`.
    let read = || {
        run(
            "(kubectl get namespace shop -o yaml; kubectl -n shop get $kinds -o yaml) | grep -v resourceVersion",
        )
    };
    plane.configure("")?;
    let _etcd = plane.start_pod("etcd", &oracle::server(Kind::Real36)?)?;
    let _server = plane.start_api_server()?;
    run(CREATE)?;
    let expected = read()?;
    ensure!(expected.matches("\n- apiVersion").count() == 5, "{expected}");
    run(&format!("name=shop\n{DELETE}\nname=shop-old\n{DELETE}"))?;
    ensure!(read().is_err());

    let found = run(FIND)?;
    ensure!(!found.contains("restore --prefix"), "{found}");
    let versions = paste(&found, "history /registry/namespaces/shop ", "")?;
    println!("{}", paste(&versions, "--namespace shop ", "--yes")?);
    let restored = wait::until_blocking(SOON, "the API server has the objects", || {
        let objects = read()?;
        ensure!(objects.matches("\n- apiVersion").count() == 5, "{objects}");
        anyhow::Ok(objects)
    })?;
    ensure_safety_eq!(restored, expected);
    run("kubectl -n shop create configmap later")?;
    ensure_safety_eq!(run("kubectl -n shop-old get $kinds -o name")?, "");
    Ok(())
}
