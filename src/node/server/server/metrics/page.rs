//! The node's metrics page: accepts samples in any order, and writes them grouped and sorted by metric name.

use std::{collections::BTreeMap, fmt::Display};

use base::metrics::{self, HistogramReading};

use super::help;

#[derive(Debug, Default)]
pub(super) struct Page {
    sections: BTreeMap<String, metrics::Page>,
}

impl Page {
    pub(super) fn gauge(&mut self, name: &str, value: impl Display) {
        self.gauge_of(name, &[], value);
    }

    pub(super) fn counter(&mut self, name: &str, value: u64) {
        self.counter_of(name, &[], value);
    }

    pub(super) fn counter_seconds(&mut self, name: &str, seconds: f64) {
        self.section(name, "counter").sample(name, &[], seconds);
    }

    /// An info gauge: its value is 1, and the label carries the information.
    pub(super) fn labelled_gauge(&mut self, name: &str, label: &str, text: &str) {
        self.gauge_of(name, &[(label, text)], 1);
    }

    pub(super) fn gauge_of(&mut self, name: &str, labels: &[(&str, &str)], value: impl Display) {
        self.section(name, "gauge").sample(name, labels, value);
    }

    pub(super) fn counter_of(&mut self, name: &str, labels: &[(&str, &str)], value: u64) {
        self.section(name, "counter").sample(name, labels, value);
    }

    pub(super) fn histogram(&mut self, name: &str, reading: &HistogramReading) {
        self.histogram_of(name, &[], reading);
    }

    /// A histogram whose unit is the millisecond.
    pub(super) fn histogram_ms(&mut self, name: &str, reading: &HistogramReading) {
        let buckets = reading.buckets.iter().map(|(bound, count)| (bound * 1000.0, *count));
        let reading = HistogramReading {
            buckets: buckets.collect(),
            count: reading.count,
            sum_seconds: reading.sum_seconds * 1000.0,
        };
        self.histogram_of(name, &[], &reading);
    }

    pub(super) fn histogram_of(
        &mut self,
        name: &str,
        labels: &[(&str, &str)],
        reading: &HistogramReading,
    ) {
        self.section(name, "histogram").histogram(name, labels, reading);
    }

    /// Returns the section of a metric, and starts it if this is the first sample.
    fn section(&mut self, name: &str, kind: &str) -> &mut metrics::Page {
        self.sections.entry(name.to_owned()).or_insert_with(|| {
            let mut section = metrics::Page::default();
            section.head(name, kind, help::of(name).unwrap_or_default());
            section
        })
    }

    pub(super) fn into_text(self) -> String {
        self.sections.into_values().map(metrics::Page::into_text).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn series_of_one_metric_share_a_type_line() {
        let mut page = Page::default();
        page.counter_of("b_total", &[("To", "1")], 3);
        page.gauge("a", 1);
        page.counter_of("b_total", &[("To", "x\"y")], 4);
        let expected = "# TYPE a gauge\na 1\n# TYPE b_total counter\n\
                        b_total{To=\"1\"} 3\nb_total{To=\"x\\\"y\"} 4\n";
        assert_eq!(page.into_text(), expected);
    }
}
