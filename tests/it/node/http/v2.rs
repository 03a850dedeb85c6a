//! API v2: comparisons with stock etcd, mixed clusters, and limits. This file holds the client.

mod clusters;
mod compare;
mod limits;

use std::{
    io::{BufRead, BufReader, Write},
    net::TcpStream,
    time::Duration,
};

use anyhow::{Result, ensure};
use rand::{RngExt, rngs::StdRng};
use serde_json::Value;

use crate::harness::{
    cluster::{Cluster, Node, READY},
    http::{self, Answer},
    oracle::Kind,
    wait,
};

/// Starts members with `--enable-v2`, and waits for the cluster version, which is a v2 write.
async fn start(kinds: &[Kind], flags: &[&str]) -> Result<Cluster> {
    let flags = [&["--enable-v2=true", "--pre-vote=true"], flags].concat();
    let cluster = Cluster::start_mixed(kinds, &flags).await?;
    let version = if kinds.contains(&Kind::Real34) { "3.4.0" } else { "3.5.0" };
    for node in &cluster.nodes {
        wait::until_blocking(READY, "the cluster version is set", || {
            let versions = get(node, "/version")?;
            ensure!(versions["etcdcluster"] == version, "{versions}");
            Ok(())
        })?;
    }
    Ok(cluster)
}

/// Sends `METHOD PATH [FORM]`. A path without a leading slash is below `/v2/keys/`.
fn send(node: &Node, line: &str) -> Result<Answer> {
    let mut words = line.splitn(3, ' ');
    let (method, path) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
    let path = if path.starts_with('/') { path.to_owned() } else { format!("/v2/keys/{path}") };
    let form = words.next().unwrap_or_default();
    let rest = format!("Content-Type: application/x-www-form-urlencoded\r\n\r\n{form}");
    http::request_with(method, &node.url(), &path, &rest)
}

/// Like [`send`], for a request that must succeed.
fn call(node: &Node, line: &str) -> Result<Value> {
    let answer = send(node, line)?;
    ensure!(answer.code < 300, "{line:.200} at {}: {answer:?}", node.name);
    Ok(serde_json::from_str(&answer.body)?)
}

fn get(node: &Node, path: &str) -> Result<Value> {
    call(node, &format!("GET {path}"))
}

/// Sorts listings, and removes the differences between two servers' clocks: members of one
/// cluster are compared by `expiration`, and other servers by `ttl`, rounded up to a multiple of 1000.
fn normalize(value: &mut Value, is_one_cluster: bool) {
    match value {
        Value::Array(nodes) => {
            nodes.sort_by_key(|node| node["key"].to_string());
            nodes.iter_mut().for_each(|node| normalize(node, is_one_cluster));
        }
        Value::Object(fields) => {
            fields.retain(|name, _| name != "ttl" || !is_one_cluster);
            for (name, field) in fields {
                match (name.as_str(), field.as_u64()) {
                    ("ttl", Some(ttl)) => *field = ttl.next_multiple_of(1000).into(),
                    ("expiration", _) if !is_one_cluster => *field = "a time".into(),
                    _ => normalize(field, is_one_cluster),
                }
            }
        }
        _ => {}
    }
}

/// A wait whose headers have arrived. HTTP/1.0 makes the body plain lines.
struct Wait {
    body: BufReader<TcpStream>,
    head: String,
}

impl Wait {
    fn open(node: &Node, key: &str, parameters: &str) -> Result<Self> {
        let mut stream = TcpStream::connect(node.url().trim_start_matches("http://"))?;
        stream.set_read_timeout(Some(Duration::from_secs(30)))?;
        let request = format!("GET /v2/keys/{key}?wait=true&{parameters} HTTP/1.0\r\n\r\n");
        stream.write_all(request.as_bytes())?;
        let (mut body, mut head) = (BufReader::new(stream), String::new());
        while body.read_line(&mut head)? > 2 {}
        ensure!(head.split(' ').nth(1) == Some("200"), "{request}: {head}");
        Ok(Self { body, head: head.to_lowercase() })
    }

    fn start_index(&self) -> Option<&str> {
        self.head.lines().find_map(|line| line.strip_prefix("x-etcd-index: "))
    }

    /// Returns `None` at the end of the body.
    fn event(&mut self) -> Result<Option<Value>> {
        let mut line = String::new();
        self.body.read_line(&mut line)?;
        Ok(if line.is_empty() { None } else { Some(serde_json::from_str(&line)?) })
    }
}

const NAMES: [&str; 3] = ["a", "b", "_h"];

fn pick<'a>(random: &mut StdRng, choices: &[&'a str]) -> &'a str {
    choices[random.random_range(0..choices.len())]
}

fn random_key(random: &mut StdRng) -> String {
    let depth = random.random_range(1..=3);
    (0..depth).map(|_| pick(random, &NAMES)).collect::<Vec<_>>().join("/")
}

/// A request for [`send`]. Conditions refer to changes shortly before `index`.
fn random_request(random: &mut StdRng, index: u64) -> String {
    let method = pick(random, &["PUT", "PUT", "PUT", "PUT", "POST", "DELETE", "DELETE", "GET"]);
    let value = format!("value={}", pick(random, &["1", "2", "", "%3C%C3%A9%3E+%22"]));
    let prev_value = format!("prevValue={}", pick(random, &["1", "2"]));
    let prev_index = format!("prevIndex={}", index.saturating_sub(random.random_range(0..3)));
    let exists = format!("prevExist={}", random.random_bool(0.7));
    let ttl = format!("ttl={}", pick(random, &["1000", "5000", ""]));
    let refreshes = random.random_bool(0.12);
    let parameters = [
        (0.9, if refreshes { "refresh=true&ttl=3000" } else { value.as_str() }),
        (0.3, ttl.as_str()),
        (0.2, "dir=true"),
        (0.3, "recursive=true"),
        (0.1, prev_value.as_str()),
        (0.1, prev_index.as_str()),
        (0.25, exists.as_str()),
        (0.1, "noValueOnSuccess=true"),
        (0.2, "quorum=true"),
    ];
    let chosen = parameters.iter().filter(|(chance, _)| random.random_bool(*chance));
    let query = chosen.map(|(_, parameter)| *parameter).collect::<Vec<_>>().join("&");
    format!("{method} {}?{query}", random_key(random))
}
