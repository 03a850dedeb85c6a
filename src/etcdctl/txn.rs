//! `txn`: reads comparisons and two lists of requests from standard input.

use std::io::{self, BufRead};

use clap::{Args, FromArgMatches, Subcommand};
use prost::Message;
use wire::etcdserverpb::{
    Compare, RequestOp, ResponseOp, TxnRequest, TxnResponse,
    compare::{CompareResult, CompareTarget, TargetUnion},
    request_op::Request,
    response_op::Response,
};

use crate::{
    console,
    context::Context,
    failure::{BAD_ARGUMENTS, Failure, INVALID_INPUT},
    go,
    kv::{Del, Get, Put},
    output::{Report, Text, json::Object},
    parse,
};

#[derive(Debug, Args)]
pub(crate) struct Txn {
    /// Print a prompt before each section
    #[arg(short, long)]
    interactive: bool,
}

#[derive(Debug, Subcommand)]
enum Operation {
    Get(Box<Get>),
    Put(Put),
    Del(Del),
}

impl Txn {
    pub(crate) async fn run(&self, context: &Context<'_>) -> Result<(), Failure> {
        let client = context.client().await?;
        let comparisons = self.section("compares:")?;
        let compare = comparisons.iter().map(|line| comparison(line)).collect::<Result<_, _>>()?;
        let success = operations(&self.section("success requests (get, put, del):")?).await?;
        let failure = operations(&self.section("failure requests (get, put, del):")?).await?;
        client.ready().await?;
        let request = TxnRequest { compare, success, failure };
        context.printer.print(&client.call_within(context.explicit_timeout(), request).await?)
    }

    /// Reads lines up to an empty one.
    fn section(&self, prompt: &str) -> Result<Vec<Vec<u8>>, Failure> {
        if self.interactive {
            console::line(prompt)?;
        }
        let mut lines = Vec::new();
        loop {
            let mut line = Vec::new();
            let read = io::stdin().lock().read_until(b'\n', &mut line);
            read.map_err(|error| console::unreadable(&error))?;
            if !line.ends_with(b"\n") {
                let text =
                    "the input ended early: each of the three sections must end with an empty line";
                return Err(Failure::new(INVALID_INPUT, text));
            }
            match line.trim_ascii() {
                [] => return Ok(lines),
                line => lines.push(line.to_vec()),
            }
        }
    }
}

async fn operations(lines: &[Vec<u8>]) -> Result<Vec<RequestOp>, Failure> {
    let grammar = Operation::augment_subcommands(clap::Command::new("txn").no_binary_name(true));
    let mut grammar =
        parse::like_go(["get", "put"].into_iter().fold(grammar, parse::ignore_surplus));
    let mut requests = Vec::new();
    for line in lines {
        let words = parse::words(line)?;
        let parsed = grammar.try_get_matches_from_mut(&words);
        let operation = parsed.and_then(|matches| Operation::from_arg_matches(&matches));
        let operation = operation.map_err(|error| {
            let Failure { status, text } = parse::failure(&error);
            let status =
                if status == BAD_ARGUMENTS && words.len() > 1 { status } else { INVALID_INPUT };
            Failure::new(
                status,
                format!("invalid request `{}`: {text}", String::from_utf8_lossy(line)),
            )
        })?;
        let request = match operation {
            Operation::Get(get) => Request::RequestRange(get.request()?),
            Operation::Put(put) => Request::RequestPut(put.request(None)?),
            Operation::Del(del) => Request::RequestDeleteRange(del.request().await?),
        };
        requests.push(RequestOp { request: Some(request) });
    }
    Ok(requests)
}

fn comparison(line: &[u8]) -> Result<Compare, Failure> {
    read_comparison(line).ok_or_else(|| {
        let line = String::from_utf8_lossy(line);
        let text = format!(
            "invalid comparison `{line}`; write it like mod(\"key\") > \"0\". See `txn --help`"
        );
        Failure::new(INVALID_INPUT, text)
    })
}

fn read_comparison(line: &[u8]) -> Option<Compare> {
    let (target, rest) = line.split_at(line.iter().position(|byte| *byte == b'(')?);
    let (key, rest) = go::unquote(rest[1..].trim_ascii_start())?;
    let rest = rest.strip_prefix(b")")?.trim_ascii_start();
    let (operator, rest) = rest.split_at(rest.iter().position(u8::is_ascii_whitespace)?);
    let (value, _) = go::unquote(rest.trim_ascii_start())?;
    let result = match operator {
        b"=" => CompareResult::Equal,
        b"!=" => CompareResult::NotEqual,
        b"<" => CompareResult::Less,
        b">" => CompareResult::Greater,
        _ => return None,
    };
    let text = String::from_utf8_lossy(&value).into_owned();
    let (target, operand) = match target {
        b"ver" | b"version" => (CompareTarget::Version, TargetUnion::Version(text.parse().ok()?)),
        b"c" | b"create" => {
            (CompareTarget::Create, TargetUnion::CreateRevision(text.parse().ok()?))
        }
        b"m" | b"mod" => (CompareTarget::Mod, TargetUnion::ModRevision(text.parse().ok()?)),
        b"val" | b"value" => (CompareTarget::Value, TargetUnion::Value(value.into())),
        b"lease" => (CompareTarget::Lease, TargetUnion::Lease(parse::lease_id(&text).ok()?)),
        _ => return None,
    };
    Some(Compare {
        result: result.into(),
        target: target.into(),
        key: key.into(),
        target_union: Some(operand),
        ..Compare::default()
    })
}

/// A response within a transaction, and the name of its JSON field.
fn inner(operation: &ResponseOp) -> Option<(&'static str, &dyn Report)> {
    match operation.response.as_ref()? {
        Response::ResponseRange(response) => Some(("response_range", response)),
        Response::ResponsePut(response) => Some(("response_put", response)),
        Response::ResponseDeleteRange(response) => Some(("response_delete_range", response)),
        Response::ResponseTxn(response) => Some(("response_txn", response)),
    }
}

impl Report for TxnResponse {
    fn simple(&self, text: &mut Text) {
        text.line(if self.succeeded { "SUCCESS" } else { "FAILURE" });
        for (_, response) in self.responses.iter().filter_map(inner) {
            text.line("");
            response.simple(text);
        }
    }

    fn json(&self, is_hex: bool) -> String {
        let operation = |operation: &ResponseOp| {
            let named =
                inner(operation).map(|(name, it)| Object::default().always(name, it.json(is_hex)));
            Object::default().always("Response", named.unwrap_or_default().end()).end()
        };
        let object = Object::response(self.header).scalar("succeeded", &self.succeeded);
        object.list("responses", &self.responses, operation).end()
    }

    fn fields(&self, text: &mut Text) -> bool {
        text.header(self.header);
        text.field("Succeeded", self.succeeded);
        self.responses.iter().filter_map(inner).all(|(_, response)| response.fields(text))
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_is_compared_by_its_hexadecimal_id() {
        let compare = read_comparison(br#"lease("a)") != "1f""#).unwrap();
        assert_eq!((&compare.key[..], compare.result()), (&b"a)"[..], CompareResult::NotEqual));
        assert_eq!(compare.target_union, Some(TargetUnion::Lease(31)));
        assert_eq!(read_comparison(br#"mod("a") >= "1""#), None);
    }
}
