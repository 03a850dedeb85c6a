//! `backup usage`: prints the report of `ops::catalog::usage`.

use std::{path::PathBuf, time::Duration};

use backup::{UsageCounts, UsageOrder, UsageQuery};
use base::{layout::duration, shown_bytes, table};
use clap::{ArgGroup, Args, ValueEnum, value_parser};
use ops::{
    catalog::{
        key_text::Prefix,
        read_keys::timestamp,
        usage::{
            self, DEFAULT_PERIOD, UsageRequest,
            report::{Point, Row, UsageReport},
        },
    },
    outcome::Failure,
    reporter::{Output, Reporter},
};

use crate::{
    options::{
        BackupSourceArgs,
        endpoints::{ENDPOINTS, EndpointArgs},
        output_format,
        parsed::Parsed,
    },
    ui::Session,
};

/// The options that select stored data instead of a running cluster.
const STORED: [&str; 6] = ["id", "since", "from", "from_snapshot", "key_file", "credentials_file"];

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("stored").args(STORED).multiple(true).conflicts_with(ENDPOINTS)))]
pub(crate) struct Usage {
    /// List only keys with this prefix. Write a byte as \xNN and a backslash as \\
    #[arg(long, value_name = "PREFIX", value_parser = Prefix::parse)]
    prefix: Option<Prefix>,
    /// Group keys by this many slash-separated segments after the prefix
    #[arg(long, value_name = "N", default_value_t = 2, value_parser = value_parser!(u8).range(1..=32))]
    depth: u8,
    /// The period of growth and writes, such as 30m or 7d [default: 24h]
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    since: Option<Duration>,
    /// Rank the prefixes by this figure; the size includes old revisions
    #[arg(long, value_enum, default_value = "size")]
    sort: Sort,
    /// List at most this many prefixes
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = value_parser!(u16).range(1..=10_000))]
    limit: u16,
    /// Use this backup, without later deltas; a prefix of the name is enough [default: the latest
    /// recorded state]
    #[arg(long, value_name = "BACKUP")]
    id: Option<String>,
    /// Read a file from `etcdctl snapshot save` instead of the backups; needs no cluster
    #[arg(long, value_name = "FILE", conflicts_with_all = ["id", "since", "from", "key_file", "credentials_file"])]
    pub(super) from_snapshot: Option<PathBuf>,
    /// Output format; docs/monitoring/usage.md describes the JSON
    #[arg(long, value_parser = output_format(), default_value = "text")]
    output: Output,
    #[command(flatten)]
    pub(super) source: Parsed<BackupSourceArgs>,
    #[command(flatten)]
    pub(super) endpoints: EndpointArgs,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Sort {
    Size,
    Old,
    Keys,
    Growth,
    Writes,
}

pub(super) async fn run(arguments: &Usage, session: &mut Session) -> Result<(), Failure> {
    let query = UsageQuery {
        prefix: arguments.prefix.clone().unwrap_or_default().0,
        depth: arguments.depth.into(),
        limit: arguments.limit.into(),
        order: match arguments.sort {
            Sort::Size => UsageOrder::Size,
            Sort::Old => UsageOrder::Old,
            Sort::Keys => UsageOrder::Keys,
            Sort::Growth => UsageOrder::Growth,
            Sort::Writes => UsageOrder::Writes,
        },
    };
    let endpoints = arguments.endpoints.options(&arguments.source.agent_options.tls)?;
    let report = if let Some(options) = endpoints {
        Box::pin(ops::unmanaged::snapshot::usage(options, &query, session)).await?
    } else if let Some(path) = &arguments.from_snapshot {
        usage::of_snapshot(path, &query, session)?
    } else {
        let period = arguments.since.unwrap_or(DEFAULT_PERIOD);
        let request = UsageRequest { id: arguments.id.clone(), period, query };
        usage::of_backups(&arguments.source, &request, session).await?
    };
    if arguments.output == Output::Json {
        return session.json(&report);
    }
    let mut sections = vec![heading(&report), space(&report), prefixes(&report)];
    sections.extend(keys("LARGEST KEYS", &report.largest_keys));
    sections.extend(keys("MOST REWRITTEN KEYS", &report.most_written_keys));
    session.print(&sections.join("\n"));
    report.notes.iter().for_each(|note| session.error(note));
    Ok(())
}

fn heading(report: &UsageReport) -> String {
    let point = |Point { revision, at_ms }| {
        let time = at_ms.map_or_default(|at_ms| format!(" at {}", timestamp(at_ms)));
        format!("revision {revision}{time}")
    };
    let age = report.age_ms.map_or_else(
        || "age unknown".to_owned(),
        |age_ms| format!("{} old", duration(age_ms / 1000)),
    );
    let (until, since) = (point(report.until), point(report.since));
    let mut text = format!("Data of {until} ({age})\nGrowth and writes since {since}\n");
    if let Some(database) = &report.database {
        let quota = database.quota_bytes.map(|it| format!(" of its {} quota", shown_bytes(it)));
        let (member, size) = (&database.member, shown_bytes(database.bytes));
        text += &format!("Largest database: {member}, {size}{}\n", quota.unwrap_or_default());
    }
    text
}

fn space(report: &UsageReport) -> String {
    let free = report.database.as_ref().and_then(|it| it.free_bytes);
    let [delete, compact, defragment] = if report.is_managed {
        [
            "etcd-manager ctl del KEY, then defrag --compact",
            "etcd-manager defrag --compact",
            "etcd-manager defrag",
        ]
    } else {
        [
            "etcdctl del KEY, then compact and defrag",
            "etcdctl compact REVISION, then defrag",
            "etcdctl defrag",
        ]
    };
    let mut parts = vec![
        ("Current data", Some(report.current_bytes), delete),
        ("Old revisions", Some(report.old_bytes), compact),
    ];
    if free.is_none() && report.other_bytes.is_some() {
        parts.push(("Free space and overhead", report.other_bytes, defragment));
    } else {
        parts.push(("Free space", free, defragment));
        parts.push(("Overhead", report.other_bytes, ""));
    }
    let mut rows = vec![["WHOLE STORE", "SIZE", "TO RECLAIM"].map(String::from).to_vec()];
    for (name, bytes, remedy) in parts {
        let size = bytes.map_or_else(|| "unknown".to_owned(), shown_bytes);
        rows.push(vec![name.to_owned(), size, remedy.to_owned()]);
    }
    table(&rows)
}

/// Names are in the last column, so that a long one does not widen the table.
fn prefixes(report: &UsageReport) -> String {
    if report.prefixes.is_empty() {
        return match report.prefix.as_str() {
            "" => "The store has no keys.\n".to_owned(),
            prefix => format!("No key has the prefix \"{prefix}\".\n"),
        };
    }
    let cells = |counts: UsageCounts, name| {
        let sign = match counts.growth_bytes {
            ..0 => "-",
            0 => "",
            1.. => "+",
        };
        vec![
            counts.keys.to_string(),
            counts.leased_keys.to_string(),
            shown_bytes(counts.bytes),
            shown_bytes(counts.old_bytes),
            format!("{sign}{}", shown_bytes(counts.growth_bytes.unsigned_abs())),
            counts.writes.to_string(),
            name,
        ]
    };
    let headings = ["KEYS", "LEASED", "CURRENT", "OLD", "GROWTH", "WRITES", "PREFIX"];
    let mut rows = vec![headings.map(String::from).to_vec()];
    rows.extend(report.prefixes.iter().map(|row| cells(row.counts, label(row))));
    if report.unlisted_prefixes > 0 {
        rows.push(cells(report.unlisted, format!("({} more)", report.unlisted_prefixes)));
    }
    rows.push(cells(report.total, "(total)".to_owned()));
    table(&rows)
}

fn keys(heading: &str, keys: &[Row]) -> Option<String> {
    let mut rows = vec![["CURRENT", "OLD", "WRITES", heading].map(String::from).to_vec()];
    for row in keys {
        let UsageCounts { bytes, old_bytes, writes, .. } = row.counts;
        rows.push(vec![shown_bytes(bytes), shown_bytes(old_bytes), writes.to_string(), label(row)]);
    }
    (!keys.is_empty()).then(|| table(&rows))
}

fn label(row: &Row) -> String {
    match row.name.as_str() {
        "" => "(keys without a slash)".to_owned(),
        name if row.is_truncated => format!("{name} (truncated)"),
        name if row.is_partial => format!("{name} (other keys)"),
        name => name.to_owned(),
    }
}
