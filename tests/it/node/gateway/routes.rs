//! The gateway's routes, from the API's descriptors.

use anyhow::{Context, Result};
use prost_reflect::{DescriptorPool, DynamicMessage, MessageDescriptor, Value};

/// A path and its request type.
#[derive(Debug)]
pub(super) struct Route {
    pub(super) path: String,
    pub(super) input: MessageDescriptor,
    /// Whether the body may hold several messages.
    pub(super) takes_many: bool,
}

/// Lists all routes.
///
/// # Errors
/// If the descriptors lack HTTP annotations.
pub(super) fn all() -> Result<Vec<Route>> {
    let pool = DescriptorPool::decode(wire::API_DESCRIPTORS)?;
    let http = pool.get_extension_by_name("google.api.http").context("the option")?;
    let mut routes = Vec::new();
    for method in pool.services().flat_map(|service| service.methods().collect::<Vec<_>>()) {
        // As in etcd, only gRPC serves this method.
        if method.name() == "RangeStream" {
            continue;
        }
        let options = method.options();
        let rule = options.get_extension(&http);
        let rule = rule.as_message().context("a rule")?;
        let more = rule.get_field_by_name("additional_bindings").context("further rules")?;
        let more = more.as_list().context("a list")?.iter().filter_map(Value::as_message);
        for rule in std::iter::once(rule).chain(more) {
            routes.push(Route {
                path: path(rule)?,
                input: method.input(),
                takes_many: method.is_client_streaming(),
            });
        }
    }
    Ok(routes)
}

fn path(rule: &DynamicMessage) -> Result<String> {
    let path = rule.get_field_by_name("post").context("a path")?;
    Ok(path.as_str().context("a text")?.to_owned())
}
