//! Finds out what one credential can do on the ports of host 15. It uses curl, which sends any
//! certificate without validating it first. Anything but a definite answer is an error.

use std::{fs, path::PathBuf, process::Command};

use anyhow::{Context, Result, bail, ensure};
use prost::Message;
use serde_json::{Value, json};
use wire::{
    agentpb::{LookRequest, PauseRequest},
    etcdserverpb::RangeRequest,
};

use crate::harness::{
    ctl::Said,
    hosts::{Hosts, OPERATOR, joined},
};

/// The exit statuses of curl when the server ends the handshake, or the connection after it.
const REFUSED_BY_TLS: [i32; 6] = [16, 18, 35, 52, 55, 56];
/// The exit status of curl when it discards an answer that arrived before the request was complete.
const STREAM_RESET: i32 = 92;
const ATTEMPTS: u32 = 20;
/// A key that the user `billing` may use and one that it may not, each also in base64.
const KEYS: [(&str, &str); 2] = [("/own", "L293bg=="), ("/other", "L290aGVy")];
/// etcd's reasons for denying a request.
const DENIALS: [&str; 5] = [
    "permission denied",
    "user not found",
    "user name not found",
    "user name is empty",
    "CommonName of client",
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Answer {
    Disconnected,
    Denied,
    Served,
}

struct Response {
    /// The status line, the headers and the trailers.
    head: String,
    body: String,
}

pub(super) struct Caller<'a> {
    pub(super) hosts: &'a Hosts,
    /// The path of the certificate and its key, without `.pem` and `-key.pem`.
    pub(super) pair: Option<PathBuf>,
    /// The machine to connect from. The peer port compares its address with the certificate.
    pub(super) from: u8,
    /// The token of a login with a password.
    pub(super) token: Option<String>,
    /// The ID of the control group.
    pub(super) group: u64,
}

impl Caller<'_> {
    /// The cell of this column of the table.
    pub(super) fn probe(&self, column: &str) -> Result<&'static str> {
        let answer = match column {
            "Client gRPC" => return self.keys_by_grpc(),
            "Client gateway" => return self.keys_by_gateway(),
            "Peer" => self.http(2380, "members", None)?,
            "Agent: read" => self.grpc(2378, "agentpb.Agent/Spec", &())?,
            "Agent: change" => {
                let resume =
                    PauseRequest { resume: true, timeout_ms: 10_000, ..PauseRequest::default() };
                self.grpc(2378, "agentpb.Agent/Pause", &resume)?
            }
            "Agent to agent" => {
                let request = LookRequest { group: self.group, ..LookRequest::default() };
                self.grpc(2378, "agentpb.Peers/Look", &request)?
            }
            "Agent metrics" => self.metrics(2377)?,
            "Node metrics" => self.metrics(2381)?,
            _ => bail!("the table has an unknown column"),
        };
        Ok(if answer == Answer::Served { "yes" } else { "no" })
    }

    pub(super) fn log_in(&self, name: &str, password: &str) -> Result<String> {
        let login = json!({"name": name, "password": password}).to_string();
        let response = self.curl(2379, "v3/auth/authenticate", &["--http1.1", "-d", &login])?;
        let body = response.context("the login was disconnected")?.body;
        Ok(serde_json::from_str::<Value>(&body)?["token"].as_str().context(body)?.to_owned())
    }

    fn keys_by_grpc(&self) -> Result<&'static str> {
        // With only a key, both requests have the same encoding.
        let access = key_access(|method, (key, _)| {
            let request = RangeRequest { key: key.into(), ..RangeRequest::default() };
            self.grpc(2379, &format!("etcdserverpb.KV/{method}"), &request)
        })?;
        let snapshot = self.grpc(2379, "etcdserverpb.Maintenance/Snapshot", &())?;
        ensure!(snapshot == Answer::Served || access != "all keys", "the snapshot was denied");
        Ok(if snapshot == Answer::Served { "all keys" } else { access })
    }

    fn keys_by_gateway(&self) -> Result<&'static str> {
        key_access(|method, (_, key)| {
            let path = format!("v3/kv/{}", method.to_lowercase());
            self.http(2379, &path, Some(&json!({"key": key}).to_string()))
        })
    }

    fn metrics(&self, port: u16) -> Result<Answer> {
        let range = self.curl(port, "v3/kv/range", &["-d", "{}"])?.context("no response")?.head;
        ensure!(matches!(range.split(' ').nth(1), Some("404" | "405")), "it serves keys: {range}");
        self.http(port, "metrics", None)
    }

    fn http(&self, port: u16, path: &str, body: Option<&str>) -> Result<Answer> {
        let mut options = vec!["--http1.1"];
        options.extend(body.into_iter().flat_map(|body| ["-d", body]));
        Ok(match self.curl(port, path, &options)? {
            None => Answer::Disconnected,
            Some(response) if response.head.starts_with("HTTP/1.1 200") => Answer::Served,
            Some(response) if is_denial(&response.body) => Answer::Denied,
            Some(Response { head, body }) => bail!("{path}: {head}{body}"),
        })
    }

    #[expect(clippy::disallowed_methods, reason = "curl reads a binary request from a file")]
    fn grpc(&self, port: u16, path: &str, request: &impl Message) -> Result<Answer> {
        let length = u32::try_from(request.encoded_len())?.to_be_bytes();
        let frame = [&[0][..], &length, &request.encode_to_vec()].concat();
        fs::write(self.hosts.home(OPERATOR)?.join("request"), frame)?;
        let options = [
            "--http2",
            "-Hcontent-type: application/grpc",
            "-Hte: trailers",
            "--data-binary",
            "@request",
        ];
        let Some(Response { head, .. }) = self.curl(port, path, &options)? else {
            return Ok(Answer::Disconnected);
        };
        Ok(match head.lines().find_map(|line| line.strip_prefix("grpc-status: ")) {
            Some("0") => Answer::Served,
            Some("7" | "16") => Answer::Denied,
            _ if is_denial(&head.replace("%20", " ")) => Answer::Denied,
            _ => bail!("{path}: {head}"),
        })
    }

    /// Runs curl with the workstation's files, in the network of [`Caller::from`].
    #[expect(clippy::disallowed_methods, reason = "the test runs a client")]
    fn run_curl(&self, arguments: &[&str]) -> Result<Said> {
        for _ in 0..ATTEMPTS {
            let mut command = Command::new("curl");
            command.args(arguments).current_dir(self.hosts.home(OPERATOR)?);
            let output = joined(
                self.hosts.network.on(self.from, move || Ok(Said::from(command.output()?))),
            )?;
            if output.code != STREAM_RESET || output.out.contains("grpc-status: ") {
                return Ok(output);
            }
        }
        bail!("every stream was reset: {arguments:?}")
    }

    /// Returns `None` if the server refuses the certificate.
    fn curl(&self, port: u16, path: &str, options: &[&str]) -> Result<Option<Response>> {
        let scheme = if matches!(port, 2377 | 2381) { "http" } else { "https" };
        let mut own = vec![format!("{scheme}://{}:{port}/{path}", self.hosts.host(15))];
        if let Some(pair) = self.pair.as_ref().map(|pair| pair.display()) {
            own.extend([format!("-E{pair}.pem"), "--key".to_owned(), format!("{pair}-key.pem")]);
        }
        own.extend(self.token.iter().map(|token| format!("-Hauthorization: {token}")));
        let common = "-sS -m 20 --noproxy * --cacert pki/ca/ca.pem -D - -o response".split(' ');
        let arguments: Vec<&str> = common.chain(own.iter().map(String::as_str)).collect();
        let output = self.run_curl(&[&arguments, options].concat())?;
        if output.out.is_empty() {
            ensure!(REFUSED_BY_TLS.contains(&output.code), "{path}: {output:?}");
            return Ok(None);
        }
        let body = fs::read(self.hosts.home(OPERATOR)?.join("response")).unwrap_or_default();
        Ok(Some(Response { head: output.out, body: String::from_utf8_lossy(&body).into_owned() }))
    }
}

fn is_denial(text: &str) -> bool {
    DENIALS.iter().any(|reason| text.contains(reason))
}

/// Reads and writes both [`KEYS`], and classifies the answers.
fn key_access(
    call: impl Fn(&str, (&'static str, &'static str)) -> Result<Answer>,
) -> Result<&'static str> {
    use Answer::{Denied, Disconnected, Served};
    let [own, other] = KEYS;
    Ok(match [call("Range", own)?, call("Put", own)?, call("Range", other)?, call("Put", other)?] {
        [Disconnected, Disconnected, Disconnected, Disconnected] => "no",
        [Denied, Denied, Denied, Denied] => "no keys",
        [Served, Served, Denied, Denied] => "its keys",
        [Served, Served, Served, Served] => "all keys",
        mixed => bail!("inconsistent answers: {mixed:?}"),
    })
}
