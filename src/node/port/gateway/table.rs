//! Maps HTTP paths to gRPC methods, using the `google.api.http` options in the API's descriptors.

use std::{collections::HashMap, sync::LazyLock};

use http::uri::PathAndQuery;
use prost_reflect::{
    DescriptorPool, DynamicMessage, ExtensionDescriptor, MessageDescriptor, MethodDescriptor, Value,
};

/// A method of the API.
#[derive(Debug)]
pub(super) struct Method {
    /// For example `/etcdserverpb.KV/Range`.
    pub(super) grpc_path: PathAndQuery,
    pub(super) input: MessageDescriptor,
    pub(super) output: MessageDescriptor,
    /// Whether the client streams: the body may hold several messages.
    pub(super) takes_many: bool,
    /// Whether the server streams: the response has one message per line.
    pub(super) gives_many: bool,
}

static TABLE: LazyLock<HashMap<String, Method>> = LazyLock::new(build);

/// Returns the method for a path such as `/v3/kv/range`.
pub(super) fn find(path: &str) -> Option<&'static Method> {
    TABLE.get(path)
}

fn build() -> HashMap<String, Method> {
    let pool = DescriptorPool::decode(wire::API_DESCRIPTORS).expect("compiled by our own build");
    let http = pool.get_extension_by_name("google.api.http").expect("imported by rpc.proto");
    let mut table = HashMap::new();
    for service in pool.services() {
        for method in service.methods() {
            for path in paths(&method, &http) {
                table.insert(path, describe(&method));
            }
        }
    }
    table
}

fn describe(method: &MethodDescriptor) -> Method {
    let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
    Method {
        grpc_path: PathAndQuery::try_from(path).expect("names are letters and dots"),
        input: method.input(),
        output: method.output(),
        takes_many: method.is_client_streaming(),
        gives_many: method.is_server_streaming(),
    }
}

/// The path of a method's rule, and those of its additional bindings.
fn paths(method: &MethodDescriptor, http: &ExtensionDescriptor) -> Vec<String> {
    let options = method.options();
    let rule = options.get_extension(http);
    let mut paths = Vec::new();
    if let Value::Message(rule) = rule.as_ref() {
        paths.extend(post(rule));
        let more = rule.get_field_by_name("additional_bindings");
        let more = more.as_deref().and_then(Value::as_list).unwrap_or_default();
        paths.extend(more.iter().filter_map(Value::as_message).filter_map(post));
    }
    paths
}

fn post(rule: &DynamicMessage) -> Option<String> {
    let path = rule.get_field_by_name("post")?;
    path.as_str().filter(|path| !path.is_empty()).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_method_but_range_stream_has_a_path_and_no_message_a_map() {
        let pool = DescriptorPool::decode(wire::API_DESCRIPTORS).unwrap();
        let methods: usize = pool.services().map(|service| service.methods().len()).sum();
        let served: std::collections::BTreeSet<&str> =
            TABLE.values().map(|method| method.grpc_path.as_str()).collect();
        assert!(!served.contains("/etcdserverpb.KV/RangeStream"));
        assert_eq!(served.len(), methods - 1);
        let range = find("/v3/kv/range").unwrap();
        assert_eq!(range.grpc_path, "/etcdserverpb.KV/Range");
        assert!(find("/v3/kv/lease/revoke").is_some(), "an additional binding");
        assert!(find("/v3/watch").unwrap().takes_many);
        // The JSON reader does not support maps.
        assert!(
            pool.all_messages()
                .flat_map(|message| message.fields().collect::<Vec<_>>())
                .all(|field| !field.is_map()
                    || field.parent_message().full_name().starts_with("google."))
        );
    }
}
