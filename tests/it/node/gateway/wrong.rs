//! Generates invalid request bodies.

use prost_reflect::{FieldDescriptor, Kind};

use super::routes::Route;

/// Malformed JSON, or JSON that is not a message.
const BROKEN: [&str; 17] = [
    "{",
    "xx",
    "[]",
    "\"a\"",
    "5",
    "true",
    "tru",
    "-",
    "{\"a\":1,}",
    "{\"a\" 1}",
    "{\"a\":1 2}",
    "{\"a\":[1 2]}",
    "{\"a\":01}",
    "{\"a\":\"\\x\"}",
    "{\"a\":\"\\u12x4\"}",
    "{\"a\":\"\n\"}",
    "{'a':1}",
];

/// Values that only the gateway of 3.5 and earlier refuses. `differential::changes` has such cases.
const VALID_LATER: [&str; 7] = ["\"YQ\"", "\"a_-=\"", "\"NOPE\"", "\"1\"", "1.0", "1e0", "\"1.0\""];

/// All invalid bodies for a route.
pub(super) fn bodies(route: &Route, is_second_gateway: bool) -> Vec<String> {
    let mut bodies: Vec<String> = BROKEN.iter().map(|&body| body.to_owned()).collect();
    if route.takes_many {
        // Without a complete message, stock etcd waits for the service's first response.
        bodies.retain(|body| body != "5");
    }
    for field in route.input.fields() {
        let name = field.name();
        for value in values(&field) {
            if is_second_gateway && VALID_LATER.contains(&value.trim_matches(['[', ']'])) {
                continue;
            }
            bodies.push(format!("{{\"{name}\":{value}}}"));
        }
    }
    bodies
}

/// Invalid values for a field.
fn values(field: &FieldDescriptor) -> Vec<String> {
    let single = of_kind(&field.kind());
    if !field.is_list() {
        return single.iter().map(|&value| value.to_owned()).collect();
    }
    let lists = ["5", "{}", "\"x\"", "true"].into_iter().map(str::to_owned);
    lists.chain(single.iter().map(|value| format!("[{value}]"))).collect()
}

fn of_kind(kind: &Kind) -> &'static [&'static str] {
    match kind {
        Kind::Bool => &["\"true\"", "1", "[]", "{}"],
        Kind::Bytes => &["5", "true", "{}", "\"%\"", "\"YQ\"", "\"a_-=\"", "\"YQ==YQ==\"", "[256]"],
        Kind::String => &["5", "true", "[]", "{}"],
        Kind::Enum(_) => &["\"NOPE\"", "\"1\"", "1.5", "true", "{}", "[]"],
        Kind::Message(_) => &["5", "\"x\"", "[]", "true"],
        Kind::Uint64 | Kind::Uint32 => {
            &["-1", "\"x\"", "1.0", "true", "\"1.5\"", "99999999999999999999"]
        }
        _ => &[
            "true",
            "\"x\"",
            "\"\"",
            "1.5",
            "1.0",
            "1e0",
            "\"1.0\"",
            "[]",
            "{}",
            "99999999999999999999",
        ],
    }
}
