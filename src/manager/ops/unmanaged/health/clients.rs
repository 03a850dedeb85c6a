//! Notes on what the clients of a healthy cluster will meet.

use base::versions::Release;
use host::problem::{Problem, ProblemCode};

use crate::{
    doctor::clients::{gateway_off, is_local, local_advertisement},
    endpoints::{EndpointOptions, view::ClusterView},
};

pub(super) async fn notes(view: &ClusterView, options: &EndpointOptions) -> Vec<Problem> {
    let tls = options.without_login().endpoints().ok().and_then(|it| it.page_tls);
    let mut notes = Vec::new();
    for member in &view.members {
        let Some(answer) = view.answer_of(member.id) else { continue };
        let (name, url) = (view.name_of(member.id), &answer.reader.url);
        notes.extend(local_advertisement(&name, url, &member.client_urls).map(|it| {
            it.advising(format!(
                "restart it with --advertise-client-urls={url}, if that is its own address"
            ))
        }));
        if view.members.len() == 1
            && !is_local(url)
            && member.peer_urls.iter().all(|it| is_local(it))
        {
            let text = "it is a cluster of its own, with a peer URL that no other host can reach";
            let remedy = "if it should share a cluster with other hosts, pass all their URLs to --endpoints. etcd ignores --initial-cluster once it has a data directory";
            notes.push(
                Problem::of_node(ProblemCode::LoopbackAdvertised, &name, text).advising(remedy),
            );
        }
        // The gateway rejects this method, so only a missing route gives 404.
        let status = async |path| client::page(url, path, tls.as_ref()).await.ok().map(|it| it.0);
        if Release::parse(&answer.status.version) >= Some(Release::v3(4))
            && status("/v3/maintenance/status").await == Some(404)
            && status("/version").await == Some(200)
        {
            let remedy = "if a client needs it, set `enable-grpc-gateway: true` in etcd's configuration file, where it is off by default in 3.4";
            notes.push(gateway_off(&name).advising(remedy));
        }
    }
    notes
}
