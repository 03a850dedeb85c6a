//! Validates the parameters of `/v2/keys` in etcd's order, and builds the request for the log.

use axum::http::Method;
use base::flags::parse_bool;
use state::{V2_DEPTH_MAX, V2Error};
use wire::v2pb;

use super::form::{Form, unescape};

/// The directory of the store that holds the clients' keys.
pub(super) const ROOT: &str = "/1";

type Code = (u16, &'static str);

const PREV_VALUE_REQUIRED: Code = (201, "PrevValue is Required in POST form");
const TTL_NOT_A_NUMBER: Code = (202, "The given TTL in POST form is not a number");
const INDEX_NOT_A_NUMBER: Code = (203, "The given index in POST form is not a number");
const INVALID_FIELD: Code = (209, "Invalid field");
const REFRESH_VALUE: Code = (211, "Value provided on refresh");
const REFRESH_TTL_REQUIRED: Code = (212, "A TTL must be provided on refresh");

#[derive(Debug)]
pub(super) struct KeyRequest {
    /// The request without its ID.
    pub(super) logged: v2pb::Request,
    pub(super) no_value_on_success: bool,
}

impl KeyRequest {
    /// `now` is the start of the TTL, in nanoseconds since 1970.
    pub(super) fn parse(
        method: &Method,
        url_path: &str,
        form: &Form,
        now: i64,
    ) -> Result<Self, V2Error> {
        let switch = |name| flag(form, name, &format!("{name:?}")).map(|it| it == Some(true));
        let mut logged = v2pb::Request {
            method: method.to_string(),
            path: store_path(url_path)?,
            val: form.get("value").unwrap_or_default().to_owned(),
            prev_value: form.get("prevValue").unwrap_or_default().to_owned(),
            prev_index: number(form, "prevIndex", INDEX_NOT_A_NUMBER)?,
            since: number(form, "waitIndex", INDEX_NOT_A_NUMBER)?,
            recursive: switch("recursive")?,
            sorted: switch("sorted")?,
            wait: switch("wait")?,
            dir: switch("dir")?,
            quorum: switch("quorum")?,
            stream: switch("stream")?,
            ..Default::default()
        };
        if logged.wait && method != Method::GET {
            return Err(error(INVALID_FIELD, r#""wait" can only be used with GET requests"#));
        }
        if form.get("prevValue") == Some("") {
            return Err(error(PREV_VALUE_REQUIRED, r#""prevValue" cannot be empty"#));
        }
        let no_value_on_success = switch("noValueOnSuccess")?;
        let has_ttl = form.get("ttl").is_some_and(|ttl| !ttl.is_empty());
        if has_ttl {
            // etcd's arithmetic wraps too.
            let ttl = number(form, "ttl", TTL_NOT_A_NUMBER)?.cast_signed();
            logged.expiration = now.wrapping_add(ttl.wrapping_mul(1_000_000_000));
        }
        logged.prev_exist = flag(form, "prevExist", "prevExist")?;
        logged.refresh = flag(form, "refresh", "refresh")?;
        if logged.refresh == Some(true) && !logged.val.is_empty() {
            return Err(error(REFRESH_VALUE, "A value was provided on a refresh"));
        }
        if logged.refresh == Some(true) && !has_ttl {
            return Err(error(REFRESH_TTL_REQUIRED, "No TTL value set"));
        }
        if method == Method::PUT && resembles_member_attributes(&logged.path) {
            let cause =
                "a key that contains /0/members/ID/attributes would crash stock etcd members";
            return Err(error(INVALID_FIELD, cause));
        }
        Ok(Self { logged, no_value_on_success })
    }
}

/// Maps a URL path to a path below [`ROOT`]. Escaped dots cannot lead out of it.
fn store_path(url_path: &str) -> Result<String, V2Error> {
    let key = unescape(url_path.strip_prefix("/v2/keys").unwrap_or_default().as_bytes(), b'+')?;
    let key = port::compat::cleaned(&key);
    let key = key.trim_end_matches('/');
    if key.matches('/').count() >= V2_DEPTH_MAX {
        let cause = format!("a key can have at most {} levels", V2_DEPTH_MAX - 1);
        return Err(error(INVALID_FIELD, &cause));
    }
    Ok(format!("{ROOT}{key}"))
}

/// Stock etcd looks for this pattern anywhere in a path, and panics unless the value describes a
/// member.
fn resembles_member_attributes(path: &str) -> bool {
    let names: Vec<&str> = path.split('/').collect();
    names.windows(4).any(|names| {
        matches!(names, ["0", "members", id, last] if last.starts_with("attributes")
            && id.len() <= 16
            && id.bytes().all(|byte| byte.is_ascii_hexdigit()))
    })
}

/// A missing number is zero.
fn number(form: &Form, name: &str, code: Code) -> Result<u64, V2Error> {
    let text = form.get(name).unwrap_or("0");
    let number = text.parse().ok().filter(|_| !text.starts_with('+'));
    number.ok_or_else(|| error(code, &format!("invalid value for {name:?}")))
}

/// `label` names the parameter in the error.
fn flag(form: &Form, name: &str, label: &str) -> Result<Option<bool>, V2Error> {
    let invalid = |_| error(INVALID_FIELD, &format!("invalid value for {label}"));
    form.get(name).map(parse_bool).transpose().map_err(invalid)
}

fn error((code, message): Code, cause: &str) -> V2Error {
    V2Error { code, message, cause: cause.to_owned(), index: 0 }
}
