//! Runs the kubeadm recipe of docs/backups/recipes.md.

use anyhow::{Context, Result, ensure};

use super::control_plane::{ControlPlane, SOON};
use crate::{
    harness::{
        hosts::{Hosts, OPERATOR, joined},
        netns,
        oracle::{self, Kind},
        safety::{ensure_safety, ensure_safety_eq},
        store_servers::SeaweedFs,
        wait,
    },
    packaging::manual::blocks,
};

const RECIPES: &str = include_str!("../../../../docs/backups/recipes.md");
const SETTINGS: &str = "apiServer: {extraArgs: [{name: encryption-provider-config, value: /etc/kubernetes/enc/enc.yaml}]}";
const ENCRYPT: &str = "mv kubeadm.yaml /etc/kubernetes; mkdir /etc/kubernetes/enc
cat >/etc/kubernetes/enc/enc.yaml <<END
apiVersion: apiserver.config.k8s.io/v1
kind: EncryptionConfiguration
resources: [{resources: [secrets], providers: [{aescbc: {keys: [{name: k, secret: $(head -c 32 /dev/urandom | base64)}]}}]}]
END";
/// The large Secrets make the upload need several parts.
const FILL: &str = "kubectl create --validate=false -f - <<END
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {plural: widgets, kind: Widget}
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
END
head -c 1000000 /dev/urandom >large
for n in {1..10}; do kubectl create secret generic large$n --from-file large; done
for name in shop shop-old; do
    kubectl create namespace $name
    kubectl -n $name create secret generic db --from-literal password=sesame
    kubectl -n $name create deployment web --image web
    kubectl -n $name create service clusterip web --tcp 80
    kubectl -n $name create serviceaccount app
    printf 'apiVersion: example.com/v1\nkind: Widget\nmetadata: {name: w}' | kubectl -n $name create --validate=false -f -
done
kubectl create clusterrolebinding revoked --clusterrole cluster-admin --serviceaccount shop:app
kubectl -n shop create token app >old.token
cp $KUBECONFIG old.conf";
const KINDS: &str = "secrets,deployments,services,serviceaccounts,widgets";
/// The work of the namespace controller.
const FINALIZE: &str = r#"for name in shop shop-old; do
    kubectl -n $name delete $KINDS --all
    kubectl get namespace $name -o json | sed '/^ *"kubernetes"$/d' | kubectl replace --raw /api/v1/namespaces/$name/finalize -f -
done"#;

fn recipe(title: &str) -> Result<String> {
    let (_, rest) = RECIPES.split_once(&format!("\n### {title}\n")).context(title.to_owned())?;
    Ok(blocks(rest.split("\n##").next().unwrap_or_default(), "sh").trim_end().to_owned())
}

fn locked_bucket() -> Result<SeaweedFs> {
    let s3 = SeaweedFs::start()?;
    s3.create_locked_bucket("acme-backups")?;
    Ok(s3)
}

#[test]
fn soak_kubernetes_returns_from_a_locked_bucket_and_a_key() -> Result<()> {
    let hosts = Hosts::apart(0, 0)?;
    let (plane, etcd) = (ControlPlane::new(&hosts)?, oracle::server(Kind::Real36)?);
    let s3 = joined(hosts.network.on(OPERATOR, locked_bucket))?;
    let (old, new, ours) =
        (netns::address(OPERATOR), netns::address(77), oracle::manager().with_file_name(""));
    let variables = format!(
        "PATH=$PATH:/usr/sbin:{} KINDS={KINDS} NODE=control-plane ADDRESS={new}",
        ours.display()
    );
    let run = |script: &str| plane.run(&format!("{variables}\n{script}"));
    plane.configure(&format!("controlPlaneEndpoint: {old}:6443\n{SETTINGS}"))?;
    run(ENCRYPT)?;
    let pods = (plane.start_pod("etcd", &etcd)?, plane.start_api_server()?);
    run(FILL)?;
    let read = || {
        run("kubectl --kubeconfig old.conf -n shop get $KINDS -o jsonpath='{..uid} {..password}'")
    };
    let expected = read()?;
    ensure!(expected.ends_with(" c2VzYW1l") && expected.split(' ').count() == 6, "{expected}");

    run(&format!(
        "echo '{}' >store.env; etcd-manager backup keygen backup.key >public",
        s3.credentials("admin")
    ))?;
    let back_up = format!("PUBLIC_KEY=$(<public)\n{}", recipe("Back up kubeadm")?)
        .replace("last 24", "last 1");
    let (bare, _) = back_up.split_once("--include").context("no files")?;
    ensure!(run(bare)?.contains("--include") && !run(bare)?.contains("--include"));
    run(&back_up)?;

    let undo = recipe("Undo a deleted namespace")? + " --yes";
    run(
        "kubectl delete --wait=false namespace/shop namespace/shop-old clusterrolebinding/revoked",
    )?;
    run(&format!("{undo} && exit 1 || [ $? = 5 ]"))?;
    run(FINALIZE)?;
    let plan = run(&undo)?;
    ensure!(plan.contains("--prefix /registry/clusterrolebindings/revoked"), "{plan}");
    ensure_safety_eq!(read()?, expected);
    let all = run("kubectl get namespaces,clusterrolebindings,$KINDS -A")?;
    ensure_safety!(!all.contains("shop-old") && !all.contains("revoked"), "{all}");
    run(&back_up)?;

    drop(pods);
    run("rm -r /etc/kubernetes /var/lib/etcd .local .kube; ip address add $ADDRESS/32 dev lo")?;
    run(&recipe("Restore kubeadm")?)?;
    run("grep -q k8s:enc:aescbc etcd.db && ! grep -q sesame etcd.db")?;
    run(&format!(
        "sed -i /advertiseAddress/s/{old}/{new}/ /etc/kubernetes/kubeadm.yaml
        for phase in 'certs all' 'kubeconfig super-admin' 'etcd local' 'control-plane apiserver'; do
            kubeadm init phase $phase --config /etc/kubernetes/kubeadm.yaml
        done"
    ))?;
    let _pods = (plane.start_pod("etcd", &etcd)?, plane.start_api_server()?);
    ensure_safety_eq!(wait::until_blocking(SOON, "all kinds are served", read)?, expected);
    let user = run(&format!(
        "kubectl --kubeconfig /dev/null --server https://{new}:6443 --certificate-authority /etc/kubernetes/pki/ca.crt --token $(<old.token) auth whoami"
    ))?;
    ensure_safety!(user.contains("system:serviceaccount:shop:app"), "{user}");
    run(&back_up)?;
    let from =
        "--from s3://acme-backups/kubeadm --credentials-file store.env --offline-key backup.key";
    let commands = run(&format!(
        "etcd-manager backup verify {from}; etcd-manager backup export new.db {from}"
    ))?;
    ensure!(commands.contains(&format!("peer-urls=https://{new}:2380")), "{commands}");
    Ok(())
}
