//! Removes the values of environment variables from the responses to readers.

use serde::Serialize;
use serde_json::Value;
use spec::redaction::{ChangeFilter, REDACTED};
use tonic::{Request, Status};

use crate::{cluster::AgentContext, group_membership::authorize::Caller};

pub(super) fn is_reader<T>(request: &Request<T>) -> bool {
    Caller::of_request(request).is_some_and(|caller| !caller.may_change_things())
}

/// A filter that knows the variables of all kept revisions, and of `draft`.
pub(super) fn filter(cluster: &AgentContext, draft: &str) -> ChangeFilter {
    let state = cluster.control.state();
    let earlier = state.earlier_specs.iter().map(|it| it.text.as_str());
    ChangeFilter::new(state.spec.iter().map(|it| it.text.as_str()).chain(earlier).chain([draft]))
}

/// Encodes the status or the events for the sender of `request`.
pub(super) fn json_for<T>(
    cluster: &AgentContext,
    request: &Request<T>,
    document: &impl Serialize,
) -> Result<String, Status> {
    let json = serde_json::to_string(document).map_err(|it| Status::internal(it.to_string()))?;
    if is_reader(request) && json.contains(" -> ") {
        return Ok(redacted(&filter(cluster, ""), document)?.to_string());
    }
    Ok(json)
}

pub(super) fn redacted(filter: &ChangeFilter, document: &impl Serialize) -> Result<Value, Status> {
    let mut value =
        serde_json::to_value(document).map_err(|it| Status::internal(it.to_string()))?;
    redact(filter, &mut value);
    Ok(value)
}

/// The reason for a pause is the operator's own text, and is kept.
fn redact(filter: &ChangeFilter, value: &mut Value) {
    match value {
        Value::String(text) => *text = filter.message(text),
        Value::Array(items) => items.iter_mut().for_each(|item| redact(filter, item)),
        Value::Object(fields) if fields.get("kind").is_none_or(|kind| kind != "pause") => {
            let setting = fields.get("what").and_then(Value::as_str);
            let is_secret = setting.is_some_and(|name| !filter.is_public(name));
            for (name, field) in fields {
                match name.as_str() {
                    "from" | "to" if is_secret && field.is_string() => *field = REDACTED.into(),
                    "paused" => {}
                    _ => redact(filter, field),
                }
            }
        }
        _ => {}
    }
}
