//! The commands for keys and directories of API v2.

use std::{ffi::OsString, os::unix::ffi::OsStringExt};

use bytes::Bytes;
use clap::{Args, Subcommand};
use http::{Method, Response};
use serde_json::Value;
use url::form_urlencoded::byte_serialize;

use super::client::{Call, Client, Output, SERVER_ERROR, json_of, text, unexpected};
use crate::{
    connection::RETRY_PAUSE,
    console,
    failure::Failure,
    output::json::{self, Object},
};

#[derive(Debug, Subcommand)]
pub(super) enum Keys {
    /// Print the value of a key
    Get {
        /// The key
        key: String,
        #[command(flatten)]
        read: Read,
    },
    /// List a directory
    Ls {
        /// The directory
        #[arg(default_value = "/")]
        key: String,
        #[command(flatten)]
        read: Read,
        /// List subdirectories too
        #[arg(short, long)]
        recursive: bool,
        /// End the names of directories with a slash
        #[arg(short = 'p', long = "p")]
        marks_directories: bool,
    },
    /// Create or replace a key
    Set {
        #[command(flatten)]
        write: Write,
        /// Only if the key has this value
        #[arg(long, value_name = "VALUE")]
        swap_with_value: Option<String>,
        /// Only if the key was last changed at this index
        #[arg(long, value_name = "INDEX")]
        swap_with_index: Option<u64>,
    },
    /// Create a key that does not exist
    Mk {
        #[command(flatten)]
        write: Write,
        /// Create a key with an increasing name in the directory KEY
        #[arg(long)]
        in_order: bool,
    },
    /// Replace a key that exists
    Update(Write),
    /// Create a directory that does not exist
    Mkdir(Target),
    /// Create a directory, replacing a key of that name
    Setdir(Target),
    /// Change the TTL of a directory
    Updatedir(Target),
    /// Delete a key or a directory
    Rm {
        /// The key or directory
        key: String,
        /// Allow an empty directory
        #[arg(long)]
        dir: bool,
        /// Allow a directory with content
        #[arg(short, long)]
        recursive: bool,
        /// Only if the key has this value
        #[arg(long, value_name = "VALUE")]
        with_value: Option<String>,
        /// Only if the key was last changed at this index
        #[arg(long, value_name = "INDEX")]
        with_index: Option<u64>,
    },
    /// Delete an empty directory or a key
    Rmdir {
        /// The directory or key
        key: String,
    },
    /// Wait for a change to a key, and print it
    Watch(Watch),
}

#[derive(Debug, Args)]
pub(super) struct Read {
    /// Sort by key
    #[arg(long)]
    sort: bool,
    /// Read through a quorum, so that the result is not stale
    #[arg(short, long)]
    quorum: bool,
}

#[derive(Debug, Args)]
pub(super) struct Target {
    /// The path
    key: String,
    /// Delete it after this many seconds
    #[arg(long, value_name = "SECONDS")]
    ttl: Option<u64>,
}

#[derive(Debug, Args)]
pub(super) struct Write {
    #[command(flatten)]
    target: Target,
    /// The value [default: standard input]
    value: Option<OsString>,
}

#[derive(Debug, Args)]
pub(super) struct Watch {
    /// The key or directory
    key: String,
    /// Continue until interrupted
    #[arg(short, long)]
    forever: bool,
    /// Start after this index instead of now
    #[arg(long, value_name = "INDEX")]
    after_index: Option<u64>,
    /// Watch the keys in the directory too
    #[arg(short, long)]
    recursive: bool,
}

/// Builds the request for one key. Parameters that are unset, zero or empty are left out.
struct Query(Call);

impl Query {
    fn new(method: Method, key: &str) -> Self {
        let names = key.split('/').filter(|name| !name.is_empty() && *name != ".");
        let mut path = Vec::new();
        for name in names {
            if name == ".." {
                path.pop();
            } else {
                path.push(escape(name.as_bytes()));
            }
        }
        Self(Call::new(method, format!("/v2/keys/{}?", path.join("/"))))
    }

    fn with(mut self, name: &str, value: &str) -> Self {
        if !value.is_empty() {
            self.0.path += &format!("{name}={}&", escape(value.as_bytes()));
        }
        self
    }

    fn flag(self, name: &str, is_set: bool) -> Self {
        self.with(name, if is_set { "true" } else { "" })
    }

    fn number(self, name: &str, value: Option<u64>) -> Self {
        self.with(name, &value.filter(|value| *value > 0).map_or_default(|value| value.to_string()))
    }

    fn read(key: &str, read: &Read) -> Self {
        Self::new(Method::GET, key).flag("sorted", read.sort).flag("quorum", read.quorum)
    }

    fn directory(target: &Target) -> Self {
        Self::new(Method::PUT, &target.key).flag("dir", true).number("ttl", target.ttl)
    }

    fn write(method: Method, write: &Write) -> Result<Self, Failure> {
        let value = match write.value.clone() {
            Some(value) => value.into_vec(),
            None => console::read_value()?.ok_or_else(|| Failure::failed("a value is required"))?,
        };
        let mut query = Self::new(method, &write.target.key).number("ttl", write.target.ttl);
        query.0.body = format!("value={}", escape(&value)).into();
        Ok(query)
    }

    fn condition(self, value: Option<&str>, index: Option<u64>) -> Self {
        self.with("prevValue", value.unwrap_or_default()).number("prevIndex", index)
    }
}

/// Percent-encodes for a path or a form. A plus sign would mean a space only in the latter.
fn escape(bytes: &[u8]) -> String {
    byte_serialize(bytes).collect::<String>().replace('+', "%20")
}

impl Keys {
    pub(super) async fn run(&self, client: &Client<'_>, output: Output) -> Result<(), Failure> {
        let query = match self {
            Self::Watch(watch) => {
                return console::until_control_c(Box::pin(watch.run(client, output))).await;
            }
            Self::Get { key, read } => Query::read(key, read),
            Self::Ls { key, read, recursive, .. } => {
                Query::read(key, read).flag("recursive", *recursive)
            }
            Self::Set { write, swap_with_value, swap_with_index } => {
                Query::write(Method::PUT, write)?
                    .condition(swap_with_value.as_deref(), *swap_with_index)
            }
            Self::Mk { write, in_order: true } => Query::write(Method::POST, write)?,
            Self::Mk { write, .. } => Query::write(Method::PUT, write)?.with("prevExist", "false"),
            Self::Update(write) => Query::write(Method::PUT, write)?.with("prevExist", "true"),
            Self::Mkdir(target) => Query::directory(target).with("prevExist", "false"),
            Self::Setdir(target) => Query::directory(target),
            Self::Updatedir(target) => Query::directory(target).with("prevExist", "true"),
            Self::Rm { key, dir, recursive, with_value, with_index } => {
                Query::new(Method::DELETE, key)
                    .flag("dir", *dir)
                    .flag("recursive", *recursive)
                    .condition(with_value.as_deref(), *with_index)
            }
            Self::Rmdir { key } => Query::new(Method::DELETE, key).flag("dir", true),
        };
        let event = Event::of(&client.send(&query.0).await?)?;
        let node = &event.body["node"];
        match self {
            Self::Get { .. } if is_directory(node) => {
                Err(Failure::failed(format!("{}: is a directory", text(&node["key"]))))
            }
            Self::Ls { marks_directories, .. } if output == Output::Simple => {
                if is_directory(node) {
                    list(node, *marks_directories)
                } else {
                    console::line(text(&node["key"]))
                }
            }
            _ if is_directory(node) && output == Output::Simple => Ok(()),
            _ => event.print(output),
        }
    }
}

impl Watch {
    async fn run(&self, client: &Client<'_>, output: Output) -> Result<(), Failure> {
        let mut after = self.after_index.filter(|index| *index > 0);
        loop {
            let query = Query::new(Method::GET, &self.key)
                .flag("wait", true)
                .flag("recursive", self.recursive);
            let query = query.number("waitIndex", after.map(|index| index.saturating_add(1)));
            let response = client.send(&Call { is_watch: true, ..query.0 }).await?;
            // The server ends a wait without an event when it drops the watcher.
            if response.status().is_success() && response.body().is_empty() {
                after = after.or_else(|| index_of(&response));
                tokio::time::sleep(RETRY_PAUSE).await;
                continue;
            }
            let event = Event::of(&response)?;
            let node = &event.body["node"];
            after = node["modifiedIndex"].as_u64();
            if is_directory(node) {
                continue;
            }
            if self.recursive {
                console::line(format_args!(
                    "[{}] {}",
                    text(&event.body["action"]),
                    text(&node["key"])
                ))?;
            }
            event.print(output)?;
            if !self.forever {
                return Ok(());
            }
        }
    }
}

fn is_directory(node: &Value) -> bool {
    node["dir"] == true
}

fn number(value: &Value) -> i64 {
    value.as_i64().unwrap_or_default()
}

fn index_of(response: &Response<Bytes>) -> Option<u64> {
    response.headers().get("x-etcd-index")?.to_str().ok()?.parse().ok()
}

fn list(directory: &Value, marks_directories: bool) -> Result<(), Failure> {
    for node in directory["nodes"].as_array().into_iter().flatten() {
        let mark = if marks_directories && is_directory(node) { "/" } else { "" };
        console::line(format_args!("{}{mark}", text(&node["key"])))?;
        list(node, marks_directories)?;
    }
    Ok(())
}

/// A successful response.
struct Event {
    body: Value,
    index: u64,
}

impl Event {
    fn of(response: &Response<Bytes>) -> Result<Self, Failure> {
        let body = json_of(response);
        if let Some(code) = body["errorCode"].as_u64() {
            let (message, cause, index) =
                (text(&body["message"]), text(&body["cause"]), number(&body["index"]));
            // Upstream has two spaces after "Error:".
            return Err(Failure::new(
                SERVER_ERROR,
                format!(" {code}: {message} ({cause}) [{index}]"),
            ));
        }
        if !response.status().is_success() || !body["node"].is_object() {
            return Err(unexpected(response));
        }
        Ok(Self { body, index: index_of(response).unwrap_or_default() })
    }

    fn print(&self, output: Output) -> Result<(), Failure> {
        let (action, node, previous) =
            (text(&self.body["action"]), &self.body["node"], &self.body["prevNode"]);
        let previous_line = format!("PrevNode.Value: {}", text(&previous["value"]));
        match output {
            Output::Simple if action == "delete" => console::line(previous_line),
            Output::Simple => console::line(text(&node["value"])),
            Output::Json => {
                let object = Object::default().always("action", json::string(action));
                console::line(
                    object
                        .always("node", node_json(node))
                        .always("prevNode", node_json(previous))
                        .end(),
                )
            }
            Output::Extended => {
                let mut lines = vec![
                    format!("Key: {}", text(&node["key"])),
                    format!("Created-Index: {}", number(&node["createdIndex"])),
                    format!("Modified-Index: {}", number(&node["modifiedIndex"])),
                ];
                lines.extend(previous.is_object().then_some(previous_line));
                lines.push(format!("TTL: {}\nIndex: {}", number(&node["ttl"]), self.index));
                lines.extend((action != "delete").then(|| format!("\n{}", text(&node["value"]))));
                console::line(lines.join("\n"))
            }
        }
    }
}

fn node_json(node: &Value) -> String {
    if node.is_null() {
        return "null".to_owned();
    }
    let children = node["nodes"].as_array().map_or_default(Vec::as_slice);
    Object::default()
        .always("key", json::string(text(&node["key"])))
        .scalar("dir", &is_directory(node))
        .always("value", json::string(text(&node["value"])))
        .always("nodes", json::array_or_null(children, node_json))
        .always("createdIndex", number(&node["createdIndex"]))
        .always("modifiedIndex", number(&node["modifiedIndex"]))
        .text("expiration", text(&node["expiration"]))
        .scalar("ttl", &number(&node["ttl"]))
        .end()
}
