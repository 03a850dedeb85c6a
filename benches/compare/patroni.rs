//! A load shaped like Patroni's: members that use the JSON gateway with a password. Each watches
//! its cluster's prefix, and repeatedly renews its lease and updates its key.

use std::{fs, time::Duration};

use anyhow::{Context, Result, ensure};
use base64::{Engine as _, prelude::BASE64_STANDARD as BASE64};
use serde_json::{Value, json};
use tls::{Http1Client, TlsIo};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    task::JoinSet,
};
use tonic::codegen::http::Request;

use crate::{
    calls::{LEASE_SECONDS, VALUE},
    repeat::{self, Measured, Repeated},
    target::Target,
};

const USER: &str = "patroni";
const MEMBERS_PER_CLUSTER: usize = 3;
const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// The value of each member's last put, which ends its watchers.
const LAST_VALUE: &str = "stopped";

/// Runs `count` members. An operation is one renewal and one put.
pub(crate) async fn drive(target: &Target, count: usize, length: Duration) -> Result<Measured> {
    let mut control = Gateway::connect(target, 0, None).await?;
    if let Some(credentials) = &target.credentials {
        let password = fs::read_to_string(credentials.join(USER).join("password"))?;
        let login = json!({ "name": USER, "password": password.trim() });
        let response = control.post("auth/authenticate", &login).await?;
        control.token = Some(response["token"].as_str().context("a token")?.to_owned());
    }
    let (mut members, mut watchers, mut keys) = (Vec::new(), JoinSet::new(), Vec::new());
    for number in 0..count {
        let scope = format!("/service/{}", number / MEMBERS_PER_CLUSTER);
        let mut gateway = Gateway::connect(target, number, control.token.clone()).await?;
        let lease =
            gateway.post("lease/grant", &json!({ "TTL": LEASE_SECONDS })).await?["ID"].take();
        let stream = target.stream(number, USER, "http/1.1").await?;
        let mut events = watch(stream, &scope, control.token.as_deref()).await?;
        watchers.spawn(async move { read_until(&mut events, &BASE64.encode(LAST_VALUE)).await });
        let key = BASE64.encode(format!("{scope}/members/{number}"));
        keys.push(key.clone());
        members.push(Member { gateway, key, lease });
    }
    let measured = repeat::run(members, length).await?;
    let mut control = Gateway::connect(target, 0, control.token).await?;
    for key in keys.iter().step_by(MEMBERS_PER_CLUSTER) {
        control.post("kv/put", &json!({ "key": key, "value": BASE64.encode(LAST_VALUE) })).await?;
    }
    measured.after_watchers(watchers).await
}

struct Member {
    gateway: Gateway,
    key: String,
    lease: Value,
}

impl Repeated for Member {
    async fn call(&mut self, _: u64) -> Result<()> {
        let renewed = self.gateway.post("lease/keepalive", &json!({ "ID": self.lease })).await?;
        ensure!(renewed["result"]["TTL"].is_string(), "the lease was not renewed: {renewed}");
        let put = json!({ "key": self.key, "value": BASE64.encode(VALUE), "lease": self.lease });
        self.gateway.post("kv/put", &put).await.map(drop)
    }
}

/// A connection to the JSON gateway.
pub(crate) struct Gateway {
    pub(crate) client: Http1Client,
    pub(crate) token: Option<String>,
}

impl Gateway {
    async fn connect(target: &Target, number: usize, token: Option<String>) -> Result<Self> {
        let stream = target.stream(number, USER, "http/1.1").await?;
        Ok(Self { client: Http1Client::new(stream).await?, token })
    }

    pub(crate) async fn post(&mut self, path: &str, body: &Value) -> Result<Value> {
        let mut request = Request::post(format!("/v3/{path}")).header("host", "member");
        if let Some(token) = &self.token {
            request = request.header("authorization", token);
        }
        let request = request.body(body.to_string().into())?;
        let response = self.client.send(request, RESPONSE_BYTES_MAX).await?;
        ensure!(response.status().is_success(), "{path}: {:?}", response.body());
        Ok(serde_json::from_slice(response.body())?)
    }
}

/// Creates a watch of the keys below `scope`. HTTP/1.0 keeps chunk boundaries out of the events.
async fn watch(mut stream: TlsIo, scope: &str, token: Option<&str>) -> Result<BufReader<TlsIo>> {
    let [key, end] = ['/', '0'].map(|last| BASE64.encode(format!("{scope}{last}")));
    let body = json!({ "create_request": { "key": key, "range_end": end } }).to_string();
    let token = token.map_or_default(|token| format!("authorization: {token}\r\n"));
    let head = format!("POST /v3/watch HTTP/1.0\r\nhost: member\r\n{token}");
    stream
        .write_all(format!("{head}content-length: {}\r\n\r\n{body}", body.len()).as_bytes())
        .await?;
    stream.flush().await?;
    let mut events = BufReader::new(stream);
    tokio::time::timeout(repeat::WATCH_TIMEOUT, read_until(&mut events, "created")).await??;
    Ok(events)
}

async fn read_until(events: &mut BufReader<TlsIo>, text: &str) -> Result<()> {
    let mut line = String::new();
    while !line.contains(text) {
        line.clear();
        ensure!(events.read_line(&mut line).await? > 0, "the watch ended");
    }
    Ok(())
}
