//! Chooses the format of a joining member's store, so that the member can be rolled back to an
//! earlier build whenever the others can. See docs/etcd-node/store-format.md.

use std::time::Duration;

use backend::Format;
use futures::future::join_all;
use peer::fetch::Fetcher;

/// Time limit for one response.
const LIMIT: Duration = Duration::from_secs(2);

/// The lowest format of the `etcd-node` members that respond at these peer URLs.
pub(super) async fn of_peers(fetcher: &Fetcher, urls: &[String]) -> Option<Format> {
    let numbers = join_all(urls.iter().map(|url| fetcher.store_format(url, LIMIT))).await;
    numbers.into_iter().filter_map(|number| Format::from_number(number.ok()??)).min()
}
