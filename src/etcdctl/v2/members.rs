//! `member` and `cluster-health` of API v2.

use std::time::Duration;

use clap::Subcommand;
use http::Method;
use serde_json::{Value, json};

use super::client::{Call, Client, json_of, text, texts, unexpected};
use crate::{console, failure::Failure, go};

const NOT_HEALTHY: u8 = 5;
const HEALTH_INTERVAL: Duration = Duration::from_secs(10);
const MEMBERS: &str = "/v2/members";

#[derive(Debug, Subcommand)]
pub(super) enum Member {
    /// List the members
    List,
    /// Add a voting member, and print the settings that it must start with
    Add {
        /// The new member's name
        name: String,
        /// The new member's peer URL
        peer_url: String,
    },
    /// Remove a member
    Remove {
        /// The member's hexadecimal ID
        id: String,
    },
    /// Change a member's peer URLs
    Update {
        /// The member's hexadecimal ID
        id: String,
        /// The new peer URLs, separated by commas
        peer_urls: String,
    },
}

impl Member {
    pub(super) async fn run(&self, client: &Client<'_>) -> Result<(), Failure> {
        match self {
            Self::List => {
                let members = members(client).await?;
                let leader =
                    ask(client, Call::new(Method::GET, format!("{MEMBERS}/leader"))).await?;
                members.iter().try_for_each(|member| console::line(describe(member, &leader)))
            }
            Self::Add { name, peer_url } => {
                let added =
                    ask(client, with_urls(Method::POST, MEMBERS, &[peer_url.as_str()])).await?;
                console::line(format_args!(
                    "Added member named {name} with ID {} to cluster",
                    text(&added["id"])
                ))?;
                let mut cluster = Vec::new();
                for member in members(client).await? {
                    let name = if member["id"] == added["id"] {
                        name.as_str()
                    } else {
                        text(&member["name"])
                    };
                    cluster.extend(
                        texts(&member["peerURLs"]).iter().map(|url| format!("{name}={url}")),
                    );
                }
                console::line(format_args!(
                    "\nETCD_NAME={}\nETCD_INITIAL_CLUSTER={}\nETCD_INITIAL_CLUSTER_STATE=\"existing\"",
                    go::quote(name),
                    go::quote(cluster.join(","))
                ))
            }
            Self::Remove { id } => {
                ask(client, Call::new(Method::DELETE, path_of(client, id).await?)).await?;
                console::line(format_args!("Removed member {id} from cluster"))
            }
            Self::Update { id, peer_urls } => {
                let urls: Vec<&str> = peer_urls.split(',').collect();
                ask(client, with_urls(Method::PUT, &path_of(client, id).await?, &urls)).await?;
                console::line(format_args!("Updated member with ID {id} in cluster"))
            }
        }
    }
}

fn describe(member: &Value, leader: &Value) -> String {
    let (id, name) = (text(&member["id"]), text(&member["name"]));
    let [peers, clients] = ["peerURLs", "clientURLs"].map(|field| texts(&member[field]).join(","));
    if name.is_empty() {
        return format!("{id}[unstarted]: peerURLs={peers}");
    }
    format!(
        "{id}: name={name} peerURLs={peers} clientURLs={clients} isLeader={}",
        member["id"] == leader["id"]
    )
}

fn with_urls(method: Method, path: &str, urls: &[&str]) -> Call {
    let body = json!({ "peerURLs": urls }).to_string().into();
    Call { content_type: "application/json", body, ..Call::new(method, path) }
}

async fn ask(client: &Client<'_>, call: Call) -> Result<Value, Failure> {
    let response = client.send(&call).await?;
    if response.status().is_success() { Ok(json_of(&response)) } else { Err(unexpected(&response)) }
}

async fn members(client: &Client<'_>) -> Result<Vec<Value>, Failure> {
    let list = ask(client, Call::new(Method::GET, MEMBERS)).await?;
    let members = list["members"].as_array().cloned();
    members.ok_or_else(|| Failure::failed("the server's response has no member list"))
}

async fn path_of(client: &Client<'_>, id: &str) -> Result<String, Failure> {
    let members = members(client).await?;
    if members.iter().any(|member| text(&member["id"]) == id) {
        return Ok(format!("{MEMBERS}/{id}"));
    }
    Err(Failure::failed(match members.iter().find(|member| text(&member["name"]) == id) {
        Some(named) => format!("{id} is a member's name; pass its ID, {}", text(&named["id"])),
        None => format!("no member has the ID {id}; see `member list`"),
    }))
}

pub(super) async fn health(client: &Client<'_>, repeats: bool) -> Result<(), Failure> {
    let members = match members(client).await {
        Ok(members) => members,
        Err(failure) => {
            console::line("cluster may be unhealthy: failed to list members")?;
            return Err(failure);
        }
    };
    if !repeats {
        return if check(client, &members).await? {
            Ok(())
        } else {
            Err(Failure::silent(NOT_HEALTHY))
        };
    }
    console::until_control_c(Box::pin(keep_checking(client, &members))).await
}

async fn keep_checking(client: &Client<'_>, members: &[Value]) -> Result<(), Failure> {
    loop {
        check(client, members).await?;
        console::line("\nnext check after 10 second...\n")?;
        tokio::time::sleep(HEALTH_INTERVAL).await;
    }
}

/// Prints the health of each member and of the cluster. Returns whether all members are healthy.
async fn check(client: &Client<'_>, members: &[Value]) -> Result<bool, Failure> {
    let mut healthy = 0;
    for member in members {
        healthy += usize::from(check_member(client, member).await?);
    }
    console::line(match healthy {
        _ if healthy == members.len() => "cluster is healthy",
        0 => "cluster is unavailable",
        _ => "cluster is degraded",
    })?;
    Ok(healthy == members.len())
}

async fn check_member(client: &Client<'_>, member: &Value) -> Result<bool, Failure> {
    let (id, urls) = (text(&member["id"]), texts(&member["clientURLs"]));
    for url in &urls {
        match client.at(std::slice::from_ref(url))?.send(&Call::new(Method::GET, "/health")).await {
            Ok(response) => {
                let health = &json_of(&response)["health"];
                let is_healthy = health.as_bool().unwrap_or_else(|| text(health) == "true");
                let verdict = if is_healthy { "healthy" } else { "unhealthy" };
                console::line(format_args!(
                    "member {id} is {verdict}: got {verdict} result from {url}"
                ))?;
                return Ok(is_healthy);
            }
            Err(failure) => {
                console::line(format_args!(
                    "failed to check the health of member {id} on {url}: {}",
                    failure.text
                ))?;
            }
        }
    }
    let reason = if urls.is_empty() {
        "no available published client urls".to_owned()
    } else {
        format!("[{}] are all unreachable", urls.join(" "))
    };
    console::line(format_args!("member {id} is unreachable: {reason}"))?;
    Ok(false)
}
