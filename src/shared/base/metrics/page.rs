//! Writes Prometheus' text format, version 0.0.4.

use std::fmt::{self, Display, Write};

use super::HistogramReading;

/// A metrics page. Lines appear in the order in which they are written, so the caller must keep the samples of a metric
/// together after its [`Page::head`].
#[derive(Debug, Default)]
pub struct Page {
    prefix: &'static str,
    text: String,
}

impl Page {
    /// Creates a page on which every metric name starts with `prefix`.
    #[must_use]
    pub const fn with_prefix(prefix: &'static str) -> Self {
        Self { prefix, text: String::new() }
    }

    /// Writes the `HELP` and `TYPE` lines of a metric. An empty `help` omits the first.
    pub fn head(&mut self, name: &str, kind: &str, help: &str) {
        let prefix = self.prefix;
        if !help.is_empty() {
            self.line(format_args!("# HELP {prefix}{name} {}", escape(help)));
        }
        self.line(format_args!("# TYPE {prefix}{name} {kind}"));
    }

    /// Writes a complete gauge that has one sample and no labels.
    pub fn gauge(&mut self, name: &str, help: &str, value: impl Display) {
        self.head(name, "gauge", help);
        self.sample(name, &[], value);
    }

    pub fn sample(&mut self, name: &str, labels: &[(&str, &str)], value: impl Display) {
        let pair = |(label, text): &(&str, &str)| {
            format!("{label}=\"{}\"", escape(text).replace('"', "\\\""))
        };
        let pairs: Vec<String> = labels.iter().map(pair).collect();
        let labels =
            if pairs.is_empty() { String::new() } else { format!("{{{}}}", pairs.join(",")) };
        let prefix = self.prefix;
        self.line(format_args!("{prefix}{name}{labels} {value}"));
    }

    /// Writes the `_bucket`, `_sum` and `_count` samples of a histogram.
    pub fn histogram(&mut self, name: &str, labels: &[(&str, &str)], reading: &HistogramReading) {
        let bucket = format!("{name}_bucket");
        let finite = reading.buckets.iter().map(|(bound, count)| (bound.to_string(), *count));
        for (bound, count) in finite.chain([("+Inf".to_owned(), reading.count)]) {
            self.sample(&bucket, &[labels, &[("le", bound.as_str())]].concat(), count);
        }
        self.sample(&format!("{name}_sum"), labels, reading.sum_seconds);
        self.sample(&format!("{name}_count"), labels, reading.count);
    }

    #[must_use]
    pub fn into_text(self) -> String {
        self.text
    }

    fn line(&mut self, line: fmt::Arguments<'_>) {
        writeln!(self.text, "{line}").expect("writing to a String cannot fail");
    }
}

fn escape(text: &str) -> String {
    text.replace('\\', "\\\\").replace('\n', "\\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_and_help_are_escaped() {
        let mut page = Page::with_prefix("p_");
        page.head("x", "gauge", "two\nlines \\ one");
        page.sample("x", &[("file", "a\"b\\c\nd")], 1);
        assert_eq!(
            page.into_text(),
            "# HELP p_x two\\nlines \\\\ one\n# TYPE p_x gauge\np_x{file=\"a\\\"b\\\\c\\nd\"} 1\n"
        );
    }

    #[test]
    fn a_histogram_has_buckets_up_to_infinity_a_sum_and_a_count() {
        let mut page = Page::default();
        let reading = HistogramReading { buckets: vec![(0.5, 1)], count: 2, sum_seconds: 1.25 };
        page.head("h", "histogram", "");
        page.histogram("h", &[("To", "1")], &reading);
        assert_eq!(
            page.into_text(),
            "# TYPE h histogram\nh_bucket{To=\"1\",le=\"0.5\"} 1\nh_bucket{To=\"1\",le=\"+Inf\"} 2\n\
             h_sum{To=\"1\"} 1.25\nh_count{To=\"1\"} 2\n"
        );
    }
}
