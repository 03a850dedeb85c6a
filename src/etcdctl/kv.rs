//! `get`, `put`, `del` and `compaction`. `txn` builds its requests from the same flags.

use std::{ffi::OsString, time::Duration};

use bytes::Bytes;
use clap::Args;
use prost::Message;
use tonic::Status;
use wire::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse,
    RangeRequest, RangeResponse, RangeStreamResponse,
    range_request::{SortOrder, SortTarget},
};

use crate::{
    connection::Client,
    console,
    context::Context,
    failure::{Failure, UNSUPPORTED},
    go,
    output::{
        Format, Report, Text,
        json::{self, Object},
    },
    parse::{self, integer},
    rpc,
};

/// As a range end: no upper bound. As a key: the smallest key.
pub(crate) const UNBOUNDED: &[u8] = &[0];
const RANGE_DELETE_DELAY: Duration = Duration::from_secs(2);

#[derive(Debug, Args)]
pub(crate) struct Keys {
    /// The key, or the start of a range
    pub(crate) key: OsString,
    /// The first key after the range
    range_end: Option<OsString>,
    /// Select all keys that start with KEY
    #[arg(long)]
    prefix: bool,
    /// Select KEY and all keys after it
    #[arg(long)]
    from_key: bool,
}

impl Keys {
    /// The `key` and `range_end` of a request.
    pub(crate) fn range(&self) -> Result<(Bytes, Bytes), Failure> {
        let key = parse::bytes(&self.key);
        match (&self.range_end, self.prefix, self.from_key) {
            (end, false, false) => Ok((key, end.as_deref().map_or_default(parse::bytes))),
            (None, true, false) => Ok(prefix_range(key)),
            (None, false, true) => {
                Ok((if key.is_empty() { UNBOUNDED.into() } else { key }, UNBOUNDED.into()))
            }
            _ => Err(Failure::arguments("give only one of RANGE_END, --prefix and --from-key")),
        }
    }
}

/// The range of all keys that start with `prefix`.
pub(crate) fn prefix_range(prefix: Bytes) -> (Bytes, Bytes) {
    let Some(last) = prefix.iter().rposition(|byte| *byte < u8::MAX) else {
        return (if prefix.is_empty() { UNBOUNDED.into() } else { prefix }, UNBOUNDED.into());
    };
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    (prefix, end.into())
}

/// A request for all keys that start with `prefix`.
pub(crate) fn under(prefix: &Bytes) -> RangeRequest {
    let (key, range_end) = prefix_range(prefix.clone());
    RangeRequest { key, range_end, ..RangeRequest::default() }
}

#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "switches of the command line")]
pub(crate) struct Get {
    #[command(flatten)]
    keys: Keys,
    /// l for a linearizable read, or s for a serializable one, which may be stale
    #[arg(long, default_value = "l")]
    consistency: String,
    /// Sort order: ASCEND or DESCEND
    #[arg(long)]
    order: Option<String>,
    /// Sort by KEY, VALUE, VERSION, CREATE or MODIFY
    #[arg(long, value_name = "FIELD")]
    sort_by: Option<String>,
    /// Return at most this many keys
    #[arg(long, value_parser = integer)]
    limit: Option<i64>,
    /// Read the keys as they were at this revision
    #[arg(long, value_parser = integer)]
    rev: Option<i64>,
    /// Omit the values
    #[arg(long)]
    keys_only: bool,
    /// Return only the number of keys; requires `-w fields`
    #[arg(long)]
    count_only: bool,
    /// Omit the keys; requires `-w simple`
    #[arg(long)]
    print_value_only: bool,
    /// Omit keys that were created before this revision
    #[arg(long, value_name = "REV", value_parser = integer)]
    min_create_rev: Option<i64>,
    /// Omit keys that were created after this revision
    #[arg(long, value_name = "REV", value_parser = integer)]
    max_create_rev: Option<i64>,
    /// Omit keys that were last changed before this revision
    #[arg(long, value_name = "REV", value_parser = integer)]
    min_mod_rev: Option<i64>,
    /// Omit keys that were last changed after this revision
    #[arg(long, value_name = "REV", value_parser = integer)]
    max_mod_rev: Option<i64>,
    /// Receive the result in several messages (etcd 3.7)
    #[arg(long)]
    stream: bool,
}

impl Get {
    pub(crate) async fn run(&self, context: &Context<'_>) -> Result<(), Failure> {
        let request = self.request()?;
        if self.count_only && context.printer.format != Format::Fields {
            return Err(Failure::arguments("--count-only requires --write-out=fields"));
        }
        if self.print_value_only && context.printer.format != Format::Simple {
            return Err(Failure::arguments("--print-value-only requires --write-out=simple"));
        }
        let client = context.client().await?;
        let response = if self.stream {
            client.bounded(read_stream(&client, &request)).await?
        } else {
            client.call(request).await?
        };
        context.printer.omitting_keys(self.print_value_only).print(&response)
    }

    pub(crate) fn request(&self) -> Result<RangeRequest, Failure> {
        let (key, range_end) = self.keys.range()?;
        if self.keys_only && self.count_only {
            return Err(Failure::arguments("give only one of --keys-only and --count-only"));
        }
        let (order, target) = self.sorting()?;
        let (min_create_revision, max_create_revision) =
            bounds("create", self.min_create_rev, self.max_create_rev)?;
        let (min_mod_revision, max_mod_revision) =
            bounds("mod", self.min_mod_rev, self.max_mod_rev)?;
        Ok(RangeRequest {
            key,
            range_end,
            limit: self.limit.unwrap_or(0),
            revision: self.rev.unwrap_or(0).max(0),
            sort_order: order.into(),
            sort_target: target.into(),
            serializable: parse::is_serializable(&self.consistency)?,
            keys_only: self.keys_only,
            count_only: self.count_only,
            min_mod_revision,
            max_mod_revision,
            min_create_revision,
            max_create_revision,
        })
    }

    fn sorting(&self) -> Result<(SortOrder, SortTarget), Failure> {
        let upper = |flag: Option<&str>| flag.unwrap_or_default().to_uppercase();
        let unsupported = |text: &str| Err(Failure::new(UNSUPPORTED, text));
        let target = match upper(self.sort_by.as_deref()).as_str() {
            "" | "KEY" => SortTarget::Key,
            "VALUE" => SortTarget::Value,
            "VERSION" => SortTarget::Version,
            "CREATE" => SortTarget::Create,
            "MODIFY" => SortTarget::Mod,
            _ => return unsupported("--sort-by must be KEY, VALUE, VERSION, CREATE or MODIFY"),
        };
        let order = match upper(self.order.as_deref()).as_str() {
            "" => SortOrder::None,
            // Keys are stored in this order, and a sorted read would ignore the limit until the end.
            "ASCEND" if target == SortTarget::Key => SortOrder::None,
            "ASCEND" => SortOrder::Ascend,
            "DESCEND" => SortOrder::Descend,
            _ => return unsupported("--order must be ASCEND or DESCEND"),
        };
        Ok((order, target))
    }
}

fn bounds(kind: &str, min: Option<i64>, max: Option<i64>) -> Result<(i64, i64), Failure> {
    let (min, max) = (min.unwrap_or(0).max(0), max.unwrap_or(0).max(0));
    if max > 0 && min > max {
        return Err(Failure::new(
            UNSUPPORTED,
            format!("--min-{kind}-rev is above --max-{kind}-rev"),
        ));
    }
    Ok((min, max))
}

async fn read_stream(client: &Client, request: &RangeRequest) -> Result<RangeResponse, Status> {
    let mut stream = client.download(rpc::RANGE_STREAM, rpc::encode(request)).await?;
    let (mut pairs, mut last) = (Vec::new(), RangeResponse::default());
    while let Some(part) = stream.next::<RangeStreamResponse>().await? {
        last = part.range_response.unwrap_or_default();
        pairs.append(&mut last.kvs);
    }
    Ok(RangeResponse { kvs: pairs, ..last })
}

#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "switches of the command line")]
pub(crate) struct Put {
    /// The key
    key: OsString,
    /// The value; put `--` before one that starts with a dash [default: standard input]
    value: Option<OsString>,
    /// Attach the key to the lease with this hexadecimal ID
    #[arg(long, value_name = "ID")]
    lease: Option<String>,
    /// Print the previous key and value
    #[arg(long)]
    prev_kv: bool,
    /// Keep the current value
    #[arg(long)]
    ignore_value: bool,
    /// Keep the current lease
    #[arg(long)]
    ignore_lease: bool,
}

impl Put {
    pub(crate) async fn run(&self, context: &Context<'_>) -> Result<(), Failure> {
        let needs_input = self.value.is_none() && !self.ignore_value;
        let request = self.request(if needs_input { console::read_value()? } else { None })?;
        context.printer.print(&context.client().await?.call(request).await?)
    }

    /// `input` is the value if the command line has none.
    pub(crate) fn request(&self, input: Option<Vec<u8>>) -> Result<PutRequest, Failure> {
        let value = self.value.as_deref().map(parse::bytes).or_else(|| input.map(Bytes::from));
        if value.is_some() == self.ignore_value {
            return Err(Failure::arguments("put needs either a value or --ignore-value"));
        }
        let lease = parse::lease_id(self.lease.as_deref().unwrap_or("0"));
        Ok(PutRequest {
            key: parse::bytes(&self.key),
            value: value.unwrap_or_default(),
            lease: lease
                .map_err(|reason| Failure::arguments(format!("invalid --lease: {reason}")))?,
            prev_kv: self.prev_kv,
            ignore_value: self.ignore_value,
            ignore_lease: self.ignore_lease,
        })
    }
}

#[derive(Debug, Args)]
pub(crate) struct Del {
    #[command(flatten)]
    keys: Keys,
    /// Print the deleted keys and values
    #[arg(long)]
    prev_kv: bool,
    /// Delete up to RANGE_END without a warning and a delay of 2 seconds
    #[arg(long)]
    range: bool,
}

impl Del {
    pub(crate) async fn run(&self, context: &Context<'_>) -> Result<(), Failure> {
        let request = self.request().await?;
        context.printer.print(&context.client().await?.call(request).await?)
    }

    /// Warns and waits first if two keys may have been mistaken for a list.
    pub(crate) async fn request(&self) -> Result<DeleteRangeRequest, Failure> {
        let (key, range_end) = self.keys.range()?;
        if self.keys.range_end.is_some() && !self.range {
            console::warn(format_args!(
                "Warning: deleting every key from {} up to {} in 2 seconds. Press Ctrl-C to cancel, or pass --range to skip this delay.",
                go::quote(&key),
                go::quote(&range_end)
            ));
            tokio::time::sleep(RANGE_DELETE_DELAY).await;
        }
        Ok(DeleteRangeRequest { key, range_end, prev_kv: self.prev_kv })
    }
}

#[derive(Debug, Args)]
pub(crate) struct Compaction {
    /// The oldest revision to keep
    revision: String,
    /// Wait until the old revisions are removed from the database
    #[arg(long)]
    physical: bool,
}

impl Compaction {
    pub(crate) async fn run(&self, context: &Context<'_>) -> Result<(), Failure> {
        let invalid =
            |_error| Failure::failed(format!("the revision {:?} is not a number", self.revision));
        let revision: i64 = self.revision.parse().map_err(invalid)?;
        context
            .client()
            .await?
            .call(CompactionRequest { revision, physical: self.physical })
            .await?;
        console::line(format_args!("compacted revision {revision}"))
    }
}

impl Report for RangeResponse {
    fn simple(&self, text: &mut Text) {
        self.kvs.iter().for_each(|pair| text.pair(pair));
    }

    fn json(&self, _: bool) -> String {
        let object = Object::response(self.header).list("kvs", &self.kvs, json::pair);
        object.scalar("more", &self.more).scalar("count", &self.count).end()
    }

    fn fields(&self, text: &mut Text) -> bool {
        text.header(self.header);
        self.kvs.iter().for_each(|pair| text.pair_fields("", pair));
        text.field("More", self.more);
        text.field("Count", self.count);
        true
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

impl Report for PutResponse {
    fn simple(&self, text: &mut Text) {
        text.line("OK");
        self.prev_kv.iter().for_each(|pair| text.pair(pair));
    }

    fn json(&self, _: bool) -> String {
        Object::response(self.header)
            .optional("prev_kv", self.prev_kv.as_ref().map(json::pair))
            .end()
    }

    fn fields(&self, text: &mut Text) -> bool {
        text.header(self.header);
        self.prev_kv.iter().for_each(|pair| text.pair_fields("Prev", pair));
        true
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

impl Report for DeleteRangeResponse {
    fn simple(&self, text: &mut Text) {
        text.line(self.deleted);
        self.prev_kvs.iter().for_each(|pair| text.pair(pair));
    }

    fn json(&self, _: bool) -> String {
        let object = Object::response(self.header).scalar("deleted", &self.deleted);
        object.list("prev_kvs", &self.prev_kvs, json::pair).end()
    }

    fn fields(&self, text: &mut Text) -> bool {
        text.header(self.header);
        text.field("Deleted", self.deleted);
        self.prev_kvs.iter().for_each(|pair| text.pair_fields("Prev", pair));
        true
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_range_carries_past_the_largest_byte() {
        let end = |prefix: &'static [u8]| prefix_range(Bytes::from_static(prefix)).1;
        assert_eq!(end(b"ab"), &b"ac"[..]);
        assert_eq!(end(b"a\xff\xff"), &b"b"[..]);
        assert_eq!(end(b"\xff"), UNBOUNDED);
        assert_eq!(prefix_range(Bytes::new()), (UNBOUNDED.into(), UNBOUNDED.into()));
    }
}
