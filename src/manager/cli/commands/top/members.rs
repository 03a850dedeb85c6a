//! The table of members on the summary page. Pure.

use base::shown_bytes;
use host::{MemberHealth, MemberReport};
use ratatui::{
    layout::Constraint,
    text::Line,
    widgets::{HighlightSpacing, Row, Table},
};

use super::{
    theme::{BOLD, DIM, PLAIN, Theme, span},
    view::FrameData,
};
use crate::overview::{
    Level,
    text::{condition, latency, rate},
};

/// Longer names are cut; the details page shows them in full.
const NAME_WIDTH_MAX: u16 = 20;
const SPACING: u16 = 2;
const SELECTED: &str = "> ";
const TREND_SAMPLES: usize = 18;
const QUOTA_CELLS: u8 = 8;
const QUOTA_WARNING_PERCENT: u64 = 80;
const QUOTA_BAD_PERCENT: u64 = 95;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Column {
    Member,
    Host,
    Role,
    Health,
    Lag,
    Requests,
    Trend,
    Sync,
    Size,
    Quota,
    QuotaBar,
    Version,
    Uptime,
}

/// Each column with its heading, from left to right.
const COLUMNS: [(Column, &str); 13] = [
    (Column::Member, "MEMBER"),
    (Column::Host, "HOST"),
    (Column::Role, "ROLE"),
    (Column::Health, "HEALTH"),
    (Column::Lag, "LAG"),
    (Column::Requests, "REQ/S"),
    (Column::Trend, "LAST 3 MIN"),
    (Column::Sync, "SYNC"),
    (Column::Size, "DB SIZE"),
    (Column::Quota, "QUOTA"),
    (Column::QuotaBar, ""),
    (Column::Version, "VERSION"),
    (Column::Uptime, "UPTIME"),
];

/// The order in which columns are added while they fit.
const OPTIONAL: [Column; 11] = [
    Column::Role,
    Column::Lag,
    Column::Requests,
    Column::Quota,
    Column::Sync,
    Column::Size,
    Column::Host,
    Column::Trend,
    Column::QuotaBar,
    Column::Version,
    Column::Uptime,
];

pub(super) fn table(frame_data: FrameData<'_>, width: u16) -> Table<'static> {
    let members = frame_data.members();
    let width_of = |(column, heading): (Column, &str)| {
        let cells = members.iter().map(|member| cell(frame_data, member, column).width());
        // Reserve space for changing numbers, so that columns do not jump.
        let least = match column {
            Column::Trend => TREND_SAMPLES,
            Column::Sync => 5,
            _ => heading.len(),
        };
        u16::try_from(cells.fold(least, usize::max)).unwrap_or(u16::MAX)
    };
    let total = |chosen: &[Column]| {
        let shown = COLUMNS.into_iter().filter(|(column, _)| chosen.contains(column));
        shown.fold(0, |sum: u16, it| sum.saturating_add(width_of(it)).saturating_add(SPACING))
    };
    let mut chosen = vec![Column::Member, Column::Health];
    for column in OPTIONAL {
        chosen.push(column);
        if total(&chosen) > width {
            chosen.pop();
        }
    }
    let shown: Vec<_> = COLUMNS.into_iter().filter(|(column, _)| chosen.contains(column)).collect();
    let headings = shown.iter().map(|(column, text)| aligned(span(text, DIM).into(), *column));
    let rows = members.iter().map(|member| {
        let cells =
            shown.iter().map(|(column, _)| aligned(cell(frame_data, member, *column), *column));
        Row::new(cells).style(if frame_data.overview.status.is_stale { DIM } else { PLAIN })
    });
    Table::new(rows, shown.iter().map(|it| Constraint::Length(width_of(*it))))
        .header(Row::new(headings))
        .column_spacing(SPACING)
        .highlight_symbol(span(SELECTED, BOLD))
        .highlight_spacing(HighlightSpacing::Always)
}

fn aligned(line: Line<'static>, column: Column) -> Line<'static> {
    use Column::{Lag, Quota, Requests, Size, Sync};
    if matches!(column, Lag | Requests | Sync | Size | Quota) { line.right_aligned() } else { line }
}

fn cell(frame_data: FrameData<'_>, member: &MemberReport, column: Column) -> Line<'static> {
    let (theme, rates) = (frame_data.theme, frame_data.overview.rates_of(member));
    let is_stale = frame_data.overview.status.is_stale;
    let plain = |text: Option<String>| text.map(|text| span(&text, PLAIN).into());
    let name = |text: &str| theme.fit(span(text, PLAIN).into(), NAME_WIDTH_MAX);
    let line: Option<Line<'static>> = match column {
        Column::Member => Some(name(&member.name)),
        Column::Host => member.host.as_deref().map(name),
        Column::Health if is_stale => Some(span("stale", theme.style(Level::Unknown)).into()),
        _ if is_stale => None,
        Column::Health => Some(health(member, theme)),
        Column::Role => member
            .role
            .as_ref()
            .map(|role| span(role.as_str(), if member.is_leader() { BOLD } else { PLAIN }).into()),
        Column::Lag => plain(member.lag.map(|lag| lag.to_string())),
        Column::Requests => plain(rates.and_then(|it| it.requests_per_s).map(rate)),
        Column::Trend => rates.map(|it| trend(&it.recent_requests, theme)),
        Column::Sync => {
            // The status has whole milliseconds, but is available before the first rates.
            let coarse = || member.fsync_ms.map(|ms| format!("{ms}ms"));
            plain(rates.map_or_else(coarse, |it| it.fsync_ms.map(latency)))
        }
        Column::Size => plain(member.db_bytes.map(shown_bytes)),
        Column::Quota => quota_percent(member).map(|percent| {
            let level = Some(quota_level(percent)).filter(|level| *level != Level::Good);
            let text = if percent == 0 { "<1%".to_owned() } else { format!("{percent}%") };
            span(&text, level.map_or(PLAIN, |it| theme.style(it))).into()
        }),
        Column::QuotaBar => quota_percent(member).map(|percent| {
            let (filled, empty) = theme.bar(percent, QUOTA_CELLS);
            vec![span(&filled, theme.style(quota_level(percent))), span(&empty, DIM)].into()
        }),
        Column::Version => member.version.as_deref().map(name),
        Column::Uptime => plain(member.uptime_s.map(base::layout::duration)),
    };
    let is_graphic = matches!(column, Column::Trend | Column::QuotaBar);
    line.unwrap_or_else(|| span(if is_graphic { "" } else { "-" }, DIM).into())
}

/// The process state if that explains the member's health, else the health.
fn health(member: &MemberReport, theme: Theme) -> Line<'static> {
    let level = match member.health {
        MemberHealth::Healthy => Level::Good,
        MemberHealth::Unhealthy => Level::Bad,
        _ => Level::Warning,
    };
    span(condition(member), theme.style(level)).into()
}

fn trend(values: &[Option<f64>], theme: Theme) -> Line<'static> {
    let recent = &values[values.len().saturating_sub(TREND_SAMPLES)..];
    // Health checks alone should not look like a peak.
    let peak = recent.iter().flatten().copied().fold(10.0, f64::max);
    let text = format!("{:>TREND_SAMPLES$}", theme.sparkline(recent, peak));
    span(&text, theme.style(Level::Busy)).into()
}

fn quota_percent(member: &MemberReport) -> Option<u64> {
    member.db_bytes?.saturating_mul(100).checked_div(member.quota_bytes?)
}

fn quota_level(percent: u64) -> Level {
    match percent {
        QUOTA_BAD_PERCENT.. => Level::Bad,
        QUOTA_WARNING_PERCENT..QUOTA_BAD_PERCENT => Level::Warning,
        _ => Level::Good,
    }
}
