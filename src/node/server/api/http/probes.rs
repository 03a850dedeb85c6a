//! GET /livez and /readyz with their individual checks, as in etcd 3.5.11 and later, and
//! /debug/vars.

use std::sync::Arc;

use axum::{
    extract::{Path, RawQuery, State},
    http::{Method, StatusCode, header},
    response::{IntoResponse, Response},
};
use port::compat::{plain, refuse_method};
use wire::etcdserverpb::AlarmType;

use super::health::read;
use crate::{api::AWAITS_RESTORE, server::Server};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Check {
    DataCorruption,
    SerializableRead,
    LinearizableRead,
    NonLearner,
}

const LIVEZ: &[Check] = &[Check::SerializableRead];
const READYZ: &[Check] =
    &[Check::DataCorruption, Check::SerializableRead, Check::LinearizableRead, Check::NonLearner];

impl Check {
    const fn name(self) -> &'static str {
        match self {
            Self::DataCorruption => "data_corruption",
            Self::SerializableRead => "serializable_read",
            Self::LinearizableRead => "linearizable_read",
            Self::NonLearner => "non_learner",
        }
    }

    async fn run(self, server: &Server) -> Result<(), String> {
        match self {
            Self::DataCorruption if server.alarms().is_active(AlarmType::Corrupt) => {
                Err("alarm activated: CORRUPT".to_owned())
            }
            Self::NonLearner if server.membership().is_learner(server.member_id()) => {
                Err("not supported for learner".to_owned())
            }
            Self::DataCorruption | Self::NonLearner => Ok(()),
            Self::SerializableRead => read(server).map_err(|error| error.to_string()),
            Self::LinearizableRead if server.awaits_restore() => Err(AWAITS_RESTORE.to_owned()),
            Self::LinearizableRead => {
                let ready = server.linearizable_read().await;
                ready.and_then(|()| read(server)).map_err(|error| error.to_string())
            }
        }
    }
}

pub(super) async fn livez(
    State(server): State<Arc<Server>>,
    method: Method,
    only: Option<Path<String>>,
    RawQuery(query): RawQuery,
) -> Response {
    answer(&server, "livez", LIVEZ, only.as_deref(), &method, query.as_deref()).await
}

pub(super) async fn readyz(
    State(server): State<Arc<Server>>,
    method: Method,
    only: Option<Path<String>>,
    RawQuery(query): RawQuery,
) -> Response {
    answer(&server, "readyz", READYZ, only.as_deref(), &method, query.as_deref()).await
}

async fn answer(
    server: &Server,
    kind: &'static str,
    checks: &[Check],
    only: Option<&String>,
    method: &Method,
    query: Option<&str>,
) -> Response {
    if let Some(refused) = refuse_method(method) {
        return refused;
    }
    if only.is_some_and(|only| checks.iter().all(|check| check.name() != only)) {
        return (StatusCode::NOT_FOUND, "404 page not found\n").into_response();
    }
    let (excluded, verbose) = parse(query.unwrap_or_default());
    let mut report = String::new();
    let mut failed = false;
    for check in checks {
        let name = check.name();
        let is_asked =
            only.map_or_else(|| !excluded.iter().any(|one| one == name), |only| only == name);
        if !is_asked {
            continue;
        }
        let outcome = check.run(server).await;
        server.count_probe(kind, name, outcome.is_ok());
        match outcome {
            Ok(()) => report += &format!("[+]{name} ok\n"),
            Err(error) => {
                failed = true;
                report += &format!("[-]{name} failed: {error}\n");
            }
        }
    }
    if failed {
        tracing::warn!(probe = kind, report, "a health check failed");
        return plain(StatusCode::SERVICE_UNAVAILABLE, &report);
    }
    let report = if verbose { report } else { String::new() };
    plain(StatusCode::OK, &(report + "ok"))
}

/// Returns the checks to exclude, and whether the output is verbose.
fn parse(query: &str) -> (Vec<String>, bool) {
    let (mut excluded, mut verbose) = (Vec::new(), false);
    for (name, value) in url::form_urlencoded::parse(query.as_bytes()) {
        match name.as_ref() {
            "exclude" => excluded.push(value.into_owned()),
            "verbose" => verbose = true,
            _ => {}
        }
    }
    (excluded, verbose)
}

/// Serves the Go expvars that apply to this program: the command line, the file limit and raft's
/// status.
pub(super) async fn variables(State(server): State<Arc<Server>>, method: Method) -> Response {
    if let Some(refused) = refuse_method(&method) {
        return refused;
    }
    let json = [(header::CONTENT_TYPE, "application/json; charset=utf-8")];
    (json, server.variables_json()).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_are_excluded_by_name_and_verbose_needs_no_value() {
        assert_eq!(parse("exclude=a&verbose&exclude=b"), (vec!["a".into(), "b".into()], true));
        assert_eq!(parse(""), (Vec::new(), false));
    }
}
