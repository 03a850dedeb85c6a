//! `endpoint`: asks each member separately for its health, status or hash.

use clap::{Args, Subcommand};
use tokio::time::Instant;
use wire::etcdserverpb::{
    AlarmRequest, HashKvRequest, HashKvResponse, MemberListRequest, RangeRequest, StatusRequest,
    StatusResponse,
};

use crate::{
    connection::{Client, RpcError},
    console,
    context::Context,
    failure::{BAD_ARGUMENTS, FAILED, Failure},
    go,
    output::{
        Format, Report, Table, Text,
        json::{self, Object},
    },
    parse,
    rpc::Rpc,
};

#[derive(Debug, Args)]
pub(crate) struct Scope {
    /// Use every client URL in the member list, instead of --endpoints
    #[arg(long, global = true)]
    cluster: bool,
}

impl Scope {
    pub(crate) async fn endpoints(&self, context: &Context<'_>) -> Result<Vec<String>, Failure> {
        if !self.cluster {
            return Ok(context.endpoints().await?.to_vec());
        }
        let client = context.client().await.map_err(|failure| failure.with_status(FAILED))?;
        let list = client.call(MemberListRequest { linearizable: true }).await;
        let list =
            list.map_err(|error| Failure::failed(format!("cannot list the members: {error}")))?;
        Ok(list.members.into_iter().flat_map(|member| member.client_ur_ls).collect())
    }
}

#[derive(Debug, Args)]
pub(crate) struct Endpoint {
    #[command(flatten)]
    scope: Scope,
    #[command(subcommand)]
    query: Query,
}

#[derive(Debug, Subcommand)]
enum Query {
    /// Check that each endpoint serves linearizable reads, and that no alarm is active
    Health,
    /// Print each endpoint's ID, version, database size, role and raft position
    Status,
    /// Print a hash of each endpoint's key history
    Hashkv {
        /// Hash the history up to this revision [default: the current one]
        #[arg(long, value_parser = parse::integer)]
        rev: Option<i64>,
    },
}

impl Endpoint {
    pub(crate) async fn run(&self, context: &Context<'_>) -> Result<(), Failure> {
        let endpoints = self.scope.endpoints(context).await?;
        if endpoints.is_empty() {
            return Err(Failure::failed("there are no endpoints to ask"));
        }
        match self.query {
            Query::Health => health(context, &endpoints).await,
            Query::Status => {
                let (responses, error) =
                    ask_each(context, &endpoints, "status", StatusRequest {}).await?;
                context.printer.print(&responses)?;
                error.map_or(Ok(()), |_| Err(Failure::silent(FAILED)))
            }
            Query::Hashkv { rev } => {
                let request = HashKvRequest { revision: rev.unwrap_or(0) };
                let (responses, error) = ask_each(context, &endpoints, "hash", request).await?;
                context.printer.print(&responses)?;
                error.map_or(Ok(()), |error| Err(error.into()))
            }
        }
    }
}

/// Returns the responses with their endpoints, and the last error. Prints all errors.
async fn ask_each<R: Rpc + Copy>(
    context: &Context<'_>,
    endpoints: &[String],
    subject: &str,
    request: R,
) -> Result<(Vec<(String, R::Response)>, Option<RpcError>), Failure> {
    context.settings()?;
    let calls = endpoints.iter().map(|endpoint| async move {
        Ok::<_, Failure>(context.client_of(endpoint).await?.call(request).await)
    });
    let results = futures::future::join_all(calls).await;
    let (mut responses, mut last_error) = (Vec::new(), None);
    for (endpoint, result) in endpoints.iter().zip(results) {
        match result? {
            Ok(response) => responses.push((endpoint.clone(), response)),
            Err(error) => {
                console::warn(format_args!(
                    "Failed to get the {subject} of endpoint {endpoint} ({error})"
                ));
                last_error = Some(error);
            }
        }
    }
    Ok((responses, last_error))
}

struct Health {
    endpoint: String,
    /// Empty if the login failed.
    took: String,
    /// Empty if the endpoint is healthy.
    error: String,
}

async fn health(context: &Context<'_>, endpoints: &[String]) -> Result<(), Failure> {
    context.settings()?;
    let checks = endpoints.iter().map(|endpoint| check(context, endpoint));
    let results = futures::future::try_join_all(checks).await?;
    context.printer.print(&results)?;
    let mut unhealthy = results.iter().filter(|result| !result.error.is_empty()).peekable();
    if unhealthy.peek().is_none() {
        return Ok(());
    }
    if context.printer.format == Format::Simple {
        for Health { endpoint, error, .. } in unhealthy {
            console::warn(format_args!(
                "{endpoint} is unhealthy: failed to commit proposal: {error}"
            ));
        }
    }
    Err(Failure::failed("unhealthy cluster"))
}

async fn check(context: &Context<'_>, endpoint: &str) -> Result<Health, Failure> {
    let endpoint = endpoint.to_owned();
    let client = match context.client_of(&endpoint).await {
        Ok(client) => client,
        Err(failure) if failure.status == BAD_ARGUMENTS => return Err(failure),
        Err(failure) => return Ok(Health { endpoint, took: String::new(), error: failure.text }),
    };
    let start = Instant::now();
    let read = client.call(RangeRequest { key: "health".into(), ..RangeRequest::default() }).await;
    let took = go::duration(start.elapsed());
    let error = match read {
        // Permissions are checked after the read has reached a quorum.
        Err(error) if !error.is("etcdserver: permission denied") => error.to_string(),
        _ => alarms(&client).await,
    };
    Ok(Health { endpoint, took, error })
}

async fn alarms(client: &Client) -> String {
    match client.call(AlarmRequest::default()).await {
        Ok(response) if response.alarms.is_empty() => String::new(),
        Ok(response) => {
            let names: Vec<&str> =
                response.alarms.iter().map(|it| it.alarm().as_str_name()).collect();
            format!("Active Alarm(s): {} ", names.join(" "))
        }
        Err(_) => "Unable to fetch the alarm list".to_owned(),
    }
}

impl Report for Vec<Health> {
    fn simple(&self, text: &mut Text) {
        for Health { endpoint, took, .. } in self.iter().filter(|result| result.error.is_empty()) {
            text.line(format_args!(
                "{endpoint} is healthy: successfully committed proposal: took = {took}"
            ));
        }
    }

    fn json(&self, _: bool) -> String {
        json::array_or_null(self, |result| {
            Object::default()
                .text("endpoint", &result.endpoint)
                .always("health", result.error.is_empty())
                .always("took", json::string(&result.took))
                .text("error", &result.error)
                .end()
        })
    }

    fn fields(&self, text: &mut Text) -> bool {
        for result in self {
            text.quoted("Endpoint", &result.endpoint);
            text.field("Health", result.error.is_empty());
            text.field("Took", &result.took);
            text.field("Error", &result.error);
            text.line("");
        }
        true
    }

    fn table(&self) -> Option<Table> {
        let row = |it: &Health| {
            vec![
                it.endpoint.clone(),
                it.error.is_empty().to_string(),
                it.took.clone(),
                it.error.clone(),
            ]
        };
        Some(Table {
            titles: &["ENDPOINT", "HEALTH", "TOOK", "ERROR"],
            rows: self.iter().map(row).collect(),
        })
    }
}

const STATUS_TITLES: &[&str] = &[
    "ENDPOINT",
    "ID",
    "VERSION",
    "STORAGE VERSION",
    "DB SIZE",
    "IN USE",
    "PERCENTAGE NOT IN USE",
    "QUOTA",
    "IS LEADER",
    "IS LEARNER",
    "RAFT TERM",
    "RAFT INDEX",
    "RAFT APPLIED INDEX",
    "ERRORS",
    "DOWNGRADE TARGET VERSION",
    "DOWNGRADE ENABLED",
];

fn status_row((endpoint, status): &(String, StatusResponse)) -> Vec<String> {
    let id = status.header.unwrap_or_default().member_id;
    let used = status.db_size_in_use.saturating_mul(100).checked_div(status.db_size).unwrap_or(100);
    let downgrade = status.downgrade_info.clone().unwrap_or_default();
    vec![
        endpoint.clone(),
        format!("{id:x}"),
        status.version.clone(),
        status.storage_version.clone(),
        go::size(status.db_size.cast_unsigned()),
        go::size(status.db_size_in_use.cast_unsigned()),
        format!("{}%", 100 - used),
        go::size(status.db_size_quota.cast_unsigned()),
        (status.leader == id).to_string(),
        status.is_learner.to_string(),
        status.raft_term.to_string(),
        status.raft_index.to_string(),
        status.raft_applied_index.to_string(),
        status.errors.join(", "),
        downgrade.target_version,
        downgrade.enabled.to_string(),
    ]
}

impl Report for Vec<(String, StatusResponse)> {
    fn simple(&self, text: &mut Text) {
        self.table().iter().for_each(|table| text.rows(table));
    }

    fn json(&self, _: bool) -> String {
        json::array_or_null(self, |(endpoint, status)| {
            let downgrade = status.downgrade_info.as_ref().map(|it| {
                Object::default()
                    .scalar("enabled", &it.enabled)
                    .text("targetVersion", &it.target_version)
                    .end()
            });
            let status = Object::response(status.header)
                .text("version", &status.version)
                .scalar("dbSize", &status.db_size)
                .scalar("leader", &status.leader)
                .scalar("raftIndex", &status.raft_index)
                .scalar("raftTerm", &status.raft_term)
                .scalar("raftAppliedIndex", &status.raft_applied_index)
                .texts("errors", &status.errors)
                .scalar("dbSizeInUse", &status.db_size_in_use)
                .scalar("isLearner", &status.is_learner)
                .text("storageVersion", &status.storage_version)
                .scalar("dbSizeQuota", &status.db_size_quota)
                .optional("downgradeInfo", downgrade);
            Object::default().text("Endpoint", endpoint).always("Status", status.end()).end()
        })
    }

    fn fields(&self, text: &mut Text) -> bool {
        for (endpoint, status) in self {
            let downgrade = status.downgrade_info.clone().unwrap_or_default();
            text.header(status.header);
            text.quoted("Version", &status.version);
            text.quoted("StorageVersion", &status.storage_version);
            text.field("DBSize", status.db_size);
            text.field("DBSizeInUse", status.db_size_in_use);
            text.field("DBSizeQuota", status.db_size_quota);
            text.field("Leader", status.leader);
            text.field("IsLearner", status.is_learner);
            text.field("RaftIndex", status.raft_index);
            text.field("RaftAppliedIndex", status.raft_applied_index);
            text.field("Errors", format_args!("[{}]", status.errors.join(" ")));
            text.quoted("Endpoint", endpoint);
            text.quoted("DowngradeTargetVersion", &downgrade.target_version);
            text.field("DowngradeEnabled", downgrade.enabled);
            text.line("");
        }
        true
    }

    fn table(&self) -> Option<Table> {
        Some(Table { titles: STATUS_TITLES, rows: self.iter().map(status_row).collect() })
    }
}

impl Report for Vec<(String, HashKvResponse)> {
    fn simple(&self, text: &mut Text) {
        self.table().iter().for_each(|table| text.rows(table));
    }

    fn json(&self, _: bool) -> String {
        json::array_or_null(self, |(endpoint, hash)| {
            let hash = Object::response(hash.header)
                .scalar("hash", &hash.hash)
                .scalar("compact_revision", &hash.compact_revision)
                .scalar("hash_revision", &hash.hash_revision);
            Object::default().text("Endpoint", endpoint).always("HashKV", hash.end()).end()
        })
    }

    fn fields(&self, text: &mut Text) -> bool {
        for (endpoint, hash) in self {
            text.header(hash.header);
            text.quoted("Endpoint", endpoint);
            text.field("Hash", hash.hash);
            text.field("HashRevision", hash.hash_revision);
            text.line("");
        }
        true
    }

    fn table(&self) -> Option<Table> {
        let row = |(endpoint, hash): &(String, HashKvResponse)| {
            vec![endpoint.clone(), hash.hash.to_string(), hash.hash_revision.to_string()]
        };
        Some(Table {
            titles: &["ENDPOINT", "HASH", "HASH REVISION"],
            rows: self.iter().map(row).collect(),
        })
    }
}
