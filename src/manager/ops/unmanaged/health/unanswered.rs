//! Reads the metrics of members whose API does not answer. A login needs a quorum; metrics do not.

use std::time::Duration;

use agent::doctor::metrics::Metrics;
use futures::future::join_all;
use host::problem::{Problem, ProblemCode};

use super::UnmanagedStatus;
use crate::endpoints::{EndpointOptions, view::ClusterView};

/// Short, because the API's timeouts have already passed.
const SCRAPE_MAX: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_secs(1);

async fn scrape<'a>(options: &EndpointOptions, urls: &[&'a str]) -> Vec<(&'a str, Metrics)> {
    // A password file may be a pipe, which can be read only once.
    let Ok(endpoints) = options.without_login().endpoints() else { return Vec::new() };
    let pages = join_all(urls.iter().map(async |url| {
        let page = client::page(url, "/metrics", endpoints.page_tls.as_ref());
        let (_, page) = tokio::time::timeout(SCRAPE_MAX, page).await.ok()?.ok()?;
        Some((*url, Metrics::parse(&page)?))
    }));
    pages.await.into_iter().flatten().collect()
}

pub(super) async fn metrics(
    view: &ClusterView,
    options: &EndpointOptions,
    metrics_urls: &[String],
) -> Vec<Metrics> {
    if view.unreachable.is_empty() || view.split.is_some() {
        return Vec::new();
    }
    let urls = view.unreachable.iter().map(|it| &it.0).chain(metrics_urls).map(String::as_str);
    scrape(options, &Vec::from_iter(urls)).await.into_iter().map(|it| it.1).collect()
}

/// The status of a cluster that cannot be read, if two scrapes find only members without a leader.
pub(super) async fn leaderless(
    options: &EndpointOptions,
    metrics_urls: &[String],
) -> Option<UnmanagedStatus> {
    let endpoints = options.without_login().endpoints().ok()?;
    let mut urls = endpoints.urls();
    urls.extend(metrics_urls.iter().map(String::as_str));
    for pause in [Duration::ZERO, PAUSE] {
        tokio::time::sleep(pause).await;
        let pages = scrape(options, &urls).await;
        if pages.is_empty() || pages.iter().any(|it| it.1.has_leader != Some(false)) {
            return None;
        }
        urls = pages.into_iter().map(|it| it.0).collect();
    }
    let text = format!(
        "no member that answered has a quorum: the metrics at {} show no leader",
        urls.join(", ")
    );
    let mut status = UnmanagedStatus { schema: 1, ..UnmanagedStatus::default() };
    status.add(Problem::of_cluster(ProblemCode::QuorumUnknown, text));
    Some(status)
}
