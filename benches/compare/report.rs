//! Prints figures, medians and ratios as Markdown tables.
#![expect(clippy::print_stdout, clippy::print_stderr, reason = "this module prints the report")]

use std::time::Duration;

use crate::{repeat::Measured, servers::Program, usage::Usage};

const COLUMNS: [&str; 9] = [
    "ops/s",
    "p50 ms",
    "p99 ms",
    "server CPU µs/op",
    "context switches/op",
    "write_bytes/op",
    "device bytes/op",
    "RSS MiB (largest node)",
    "agent CPU µs/op",
];

/// One round's figures, in the order of [`COLUMNS`]. An unknown figure is NaN.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Outcome([f64; COLUMNS.len()]);

impl Outcome {
    /// Combines the clients' measurements with the servers' resource use.
    #[expect(clippy::cast_precision_loss, reason = "figures for people")]
    pub(crate) fn new(measured: &Measured, usage: Usage, rss_bytes: u64) -> Self {
        let operations = measured.operations as f64;
        let latency_ms = |quantile| measured.latency_us.value_at_quantile(quantile) as f64 / 1000.0;
        let each = |total: u64| total as f64 / operations;
        Self([
            operations / measured.elapsed.as_secs_f64(),
            latency_ms(0.5),
            latency_ms(0.99),
            usage.cpu.as_secs_f64() * 1e6 / operations,
            each(usage.context_switches),
            each(usage.write_bytes),
            usage.device_bytes.map_or(f64::NAN, each),
            mib(rss_bytes),
            usage.agent_cpu.map_or(f64::NAN, |cpu| cpu.as_secs_f64() * 1e6 / operations),
        ])
    }
}

/// Prints the head of the table that [`load`] continues.
pub(crate) fn load_header() {
    header(&[&["load", "server"], COLUMNS.as_slice()].concat());
}

/// Prints each program's medians for a load, and the ratios of etcd-node to stock etcd.
pub(crate) fn load(name: &str, rounds: &[(&Program, Vec<Outcome>)]) {
    let row = |server: &str, figures: [f64; COLUMNS.len()]| {
        row_of(&[name, server, &figures.map(number).join(" | ")]);
    };
    let (mut ours, mut stock) = (None, None);
    for (program, outcomes) in rounds {
        let medians =
            std::array::from_fn(|at| median(outcomes.iter().map(|it| it.0[at]).collect()));
        row(&program.name(), medians);
        match program {
            Program::Ours => ours = Some(medians),
            Program::Stock { .. } => stock = Some(medians),
            Program::Floor => {}
        }
    }
    if let Some((ours, stock)) = ours.zip(stock) {
        row("ratio", std::array::from_fn(|at| ours[at] / stock[at]));
    }
}

/// Prints a progress line to standard error.
pub(crate) fn progress(line: &str) {
    eprintln!("{line}");
}

/// Prints the head of a table.
pub(crate) fn header(cells: &[&str]) {
    row_of(cells);
    row_of(&vec!["---"; cells.len()]);
}

/// Prints the head of the table that [`compared`] and [`times`] continue.
pub(crate) fn comparison_header(title: &str, stock: Option<&Program>) {
    header(&[title, &Program::Ours.name(), &stock.map_or_default(Program::name), "ratio"]);
}

/// Prints a row with the figures of etcd-node and of stock etcd, and their ratio.
pub(crate) fn compared(name: &str, ours: f64, stock: f64) {
    row_of(&[name, &number(ours), &number(stock), &number(ours / stock)]);
}

/// Like [`compared`], in seconds.
pub(crate) fn times(name: &str, ours: Duration, stock: Duration) {
    compared(name, ours.as_secs_f64(), stock.as_secs_f64());
}

/// Prints a row with a name and a value.
pub(crate) fn figure(name: &str, value: &str) {
    row_of(&[name, value]);
}

fn row_of(cells: &[&str]) {
    println!("| {} |", cells.join(" | "));
}

/// Formats a figure. An unknown one is empty.
pub(crate) fn number(figure: f64) -> String {
    let digits = if figure < 100.0 { 2 } else { 0 };
    if figure.is_finite() { format!("{figure:.digits$}") } else { String::new() }
}

/// The middle value, or the default if there is none.
pub(crate) fn median<T: Copy + Default + PartialOrd>(mut values: Vec<T>) -> T {
    values.sort_by(|one, other| one.partial_cmp(other).unwrap_or(std::cmp::Ordering::Equal));
    values.get(values.len() / 2).copied().unwrap_or_default()
}

/// Converts bytes to MiB.
#[expect(clippy::cast_precision_loss, reason = "figures for people")]
pub(crate) fn mib(bytes: u64) -> f64 {
    bytes as f64 / 1_048_576.0
}
