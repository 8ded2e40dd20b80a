//! Writes metrics in Prometheus's text format, version 0.0.4. Every version of Prometheus reads it, and `promtool` reads no other.
//!
//! Nodes, the proxy and the relay all use it. The crates for this would change their pages: `prometheus-client` writes the label
//! `le="0.00005"` as `5e-05`, which is another series to Prometheus 2, and `prometheus` can't list a metric that has no samples yet.

use std::fmt::{Display, Write};

use crate::measures::Counted;

/// Its content type.
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

const NANOS: f64 = 1e9;

/// The labels of a sample, as [`labels`] writes them. Empty: none.
pub type Labels = String;

/// Writes labels, each with its value.
#[must_use]
pub fn labels(all: &[(&str, &str)]) -> Labels {
    let mut text = Labels::new();
    for (name, value) in all {
        let gap = if text.is_empty() { "" } else { "," };
        let value = value
            .replace('\\', "\\\\")
            .replace('"', "\\\"")
            .replace('\n', "\\n");
        // Writing to a string does not fail.
        let _ = write!(text, "{gap}{name}=\"{value}\"");
    }
    text
}

/// The unit of a histogram's values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unit {
    /// Numbers of things.
    Things,
    /// Nanoseconds, which are shown as seconds.
    Nanoseconds,
}

impl Unit {
    fn show(self, value: u64) -> f64 {
        match self {
            Unit::Things => value as f64,
            Unit::Nanoseconds => value as f64 / NANOS,
        }
    }
}

/// A page of metrics. Each name may be used once. Help texts get their full stop here.
#[derive(Debug, Default)]
pub struct Page {
    text: String,
}

impl Page {
    #[must_use]
    pub fn into_text(self) -> String {
        self.text
    }

    /// A value that goes up and down.
    pub fn gauge(&mut self, name: &str, help: &str, value: impl Display) {
        self.gauges(name, help, [(Labels::new(), value)]);
    }

    pub fn gauges<V: Display>(
        &mut self,
        name: &str,
        help: &str,
        samples: impl IntoIterator<Item = (Labels, V)>,
    ) {
        self.family(name, help, "gauge", samples);
    }

    /// A value that only goes up while the process runs. Its name ends in `_total`.
    pub fn counter(&mut self, name: &str, help: &str, value: impl Display) {
        self.counters(name, help, [(Labels::new(), value)]);
    }

    pub fn counters<V: Display>(
        &mut self,
        name: &str,
        help: &str,
        samples: impl IntoIterator<Item = (Labels, V)>,
    ) {
        crate::test_assert!(name.ends_with("_total"), "{name}");
        self.family(name, help, "counter", samples);
    }

    pub fn histogram(&mut self, name: &str, help: &str, unit: Unit, counted: Counted) {
        self.histograms(name, help, unit, [(Labels::new(), counted)]);
    }

    pub fn histograms(
        &mut self,
        name: &str,
        help: &str,
        unit: Unit,
        samples: impl IntoIterator<Item = (Labels, Counted)>,
    ) {
        self.head(name, help, "histogram");
        for (labels, counted) in samples {
            let gap = if labels.is_empty() { "" } else { "," };
            for (bound, count) in &counted.steps {
                let bound = unit.show(*bound);
                self.line(&format!("{name}_bucket{{{labels}{gap}le=\"{bound}\"}} {count}"));
            }
            let total = counted.total;
            self.line(&format!("{name}_bucket{{{labels}{gap}le=\"+Inf\"}} {total}"));
            self.sample(&format!("{name}_sum"), &labels, &unit.show(counted.sum));
            self.sample(&format!("{name}_count"), &labels, &total);
        }
    }

    fn family<V: Display>(
        &mut self,
        name: &str,
        help: &str,
        kind: &str,
        samples: impl IntoIterator<Item = (Labels, V)>,
    ) {
        self.head(name, help, kind);
        for (labels, value) in samples {
            self.sample(name, &labels, &value);
        }
    }

    fn head(&mut self, name: &str, help: &str, kind: &str) {
        self.line(&format!("# HELP {name} {help}."));
        self.line(&format!("# TYPE {name} {kind}"));
    }

    fn sample(&mut self, name: &str, labels: &str, value: &dyn Display) {
        if labels.is_empty() {
            self.line(&format!("{name} {value}"));
        } else {
            self.line(&format!("{name}{{{labels}}} {value}"));
        }
    }

    fn line(&mut self, line: &str) {
        self.text.push_str(line);
        self.text.push('\n');
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::measures::Buckets;

    #[test]
    fn names_types_and_labels_are_written_as_prometheus_reads_them() {
        let mut page = Page::default();
        page.gauge("free_bytes", "Bytes free", 7);
        let errors = [("ERR", 2), ("a\\b\"c\nd", 1)];
        let errors = errors.map(|(kind, count)| (labels(&[("kind", kind), ("node", "1")]), count));
        page.counters("errors_total", "Error replies", errors);
        let expected = r#"# HELP free_bytes Bytes free.
# TYPE free_bytes gauge
free_bytes 7
# HELP errors_total Error replies.
# TYPE errors_total counter
errors_total{kind="ERR",node="1"} 2
errors_total{kind="a\\b\"c\nd",node="1"} 1
"#;
        assert_eq!(page.into_text(), expected);
    }

    #[test]
    fn times_are_shown_in_seconds() {
        let times = Buckets::default();
        times.took(Duration::from_micros(70));
        times.took(Duration::from_secs(9));
        let (mut page, group) = (Page::default(), labels(&[("family", "string")]));
        let name = "wait_seconds";
        page.histograms(name, "Waits", Unit::Nanoseconds, [(group, times.look())]);
        let text = page.into_text();
        for line in [
            "# TYPE wait_seconds histogram",
            "wait_seconds_bucket{family=\"string\",le=\"0.00005\"} 0",
            "wait_seconds_bucket{family=\"string\",le=\"0.0001\"} 1",
            "wait_seconds_bucket{family=\"string\",le=\"5\"} 1",
            "wait_seconds_bucket{family=\"string\",le=\"+Inf\"} 2",
            "wait_seconds_sum{family=\"string\"} 9.00007",
            "wait_seconds_count{family=\"string\"} 2",
        ] {
            assert!(text.lines().any(|shown| shown == line), "{line} in\n{text}");
        }
    }
}
