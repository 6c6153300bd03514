//! Metrics as tables. `/metrics` shows what is in them, and docs/reference/METRICS.md is written from them.

use std::fmt::{Display, Write};

/// What a metric is to Prometheus.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetricKind {
    /// A value that goes up and down.
    Gauge,
    /// A count that starts at 0 with the process.
    Counter,
    /// Counts by size.
    Histogram,
}

impl MetricKind {
    /// Its name in the text format.
    pub fn name(self) -> &'static str {
        match self {
            MetricKind::Gauge => "gauge",
            MetricKind::Counter => "counter",
            MetricKind::Histogram => "histogram",
        }
    }
}

/// A metric without its values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Metric {
    /// Name.
    pub name: &'static str,
    /// Kind.
    pub kind: MetricKind,
    /// Names of its labels.
    pub labels: &'static [&'static str],
    /// One sentence.
    pub help: &'static str,
}

/// A metric, and how its value is read: a whole number, or with `V` = f64 a time in seconds.
pub type MetricRow<T, V = u64> = (Metric, fn(&T) -> V);

impl Metric {
    /// A gauge.
    pub const fn gauge(name: &'static str, labels: &'static [&'static str], help: &'static str) -> Metric {
        Metric { name, kind: MetricKind::Gauge, labels, help }
    }
    /// A counter.
    pub const fn counter(name: &'static str, labels: &'static [&'static str], help: &'static str) -> Metric {
        Metric { name, kind: MetricKind::Counter, labels, help }
    }
    /// A histogram.
    pub const fn histogram(name: &'static str, labels: &'static [&'static str], help: &'static str) -> Metric {
        Metric { name, kind: MetricKind::Histogram, labels, help }
    }

    /// Begins the metric's lines, which must follow each other.
    pub fn begin(&self, out: &mut String) {
        let Metric { name, kind, help, .. } = self;
        // Writing to a String cannot fail.
        let _ = writeln!(out, "# HELP {name} {help}\n# TYPE {name} {}", kind.name());
    }

    /// Adds a line with the values of the metric's labels, in their order. An empty value is left out, which means the
    /// same to Prometheus.
    pub fn line(&self, out: &mut String, labels: &[impl AsRef<str>], value: impl Display) {
        self.series(out, "", labels, None, value);
    }

    /// Adds the lines of a histogram. `buckets`: the upper end of each, as Prometheus writes it, with how many were not
    /// above it; `count`: how many there were; `sum`: all together, in the metric's unit.
    pub fn distribution(
        &self,
        out: &mut String,
        labels: &[impl AsRef<str>],
        buckets: impl Iterator<Item = (&'static str, u64)>,
        count: u64,
        sum: f64,
    ) {
        for (end, within) in buckets.chain([("+Inf", count)]) {
            self.series(out, "_bucket", labels, Some(end), within);
        }
        self.series(out, "_sum", labels, None, sum);
        self.series(out, "_count", labels, None, count);
    }

    fn series(
        &self,
        out: &mut String,
        suffix: &str,
        labels: &[impl AsRef<str>],
        end: Option<&str>,
        value: impl Display,
    ) {
        // Writing to a String cannot fail.
        let _ = write!(out, "{}{suffix}", self.name);
        let own = self.labels.iter().copied().zip(labels.iter().map(AsRef::as_ref));
        let mut before = '{';
        for (label, text) in own.chain(end.map(|end| ("le", end))).filter(|(_, text)| !text.is_empty()) {
            let _ = write!(out, "{before}{label}=");
            push_quoted(out, text);
            before = ',';
        }
        let _ = writeln!(out, "{} {value}", if before == ',' { "}" } else { "" });
    }
}

/// Appends a label value. The text format has only these three escapes, and parsers reject or misread
/// any other, such as the `\t` and `\u{301}` of Rust's `{:?}`.
fn push_quoted(out: &mut String, text: &str) {
    out.push('"');
    for c in text.chars() {
        match c {
            '\\' => out.push_str("\\\\"),
            '"' => out.push_str("\\\""),
            '\n' => out.push_str("\\n"),
            _ => out.push(c),
        }
    }
    out.push('"');
}

/// Writes each metric of a table, with one line for each of `from`: the values of its labels, and what the row reads.
pub fn write_table<T, V: Display>(out: &mut String, table: &[MetricRow<T, V>], from: &[(Vec<String>, T)]) {
    for (metric, read) in table {
        metric.begin(out);
        from.iter().for_each(|(labels, value)| metric.line(out, labels, read(value)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lines_of_a_metric_follow_each_other() {
        const TABLE: &[MetricRow<(u64, u64)>] = &[
            (Metric::gauge("a", &["of", "at"], "First"), |both| both.0),
            (Metric::counter("b_total", &["of", "at"], "Second"), |both| both.1),
        ];
        const PLAIN: &[MetricRow<u64>] = &[(Metric::gauge("c", &[], "Third"), |n| *n)];
        const HALF: &[MetricRow<u64, f64>] = &[(Metric::counter("d_total", &[], "Fourth"), |n| *n as f64 / 2.0)];
        let labels = |of: &str| vec![of.to_owned(), "x\"y".to_owned()];
        let mut out = String::new();
        write_table(&mut out, TABLE, &[(labels("1"), (10, 20)), (labels("2"), (30, 40))]);
        write_table(&mut out, PLAIN, &[(Vec::new(), 5)]);
        write_table(&mut out, HALF, &[(Vec::new(), 5)]);
        let wanted = r#"# HELP a First
# TYPE a gauge
a{of="1",at="x\"y"} 10
a{of="2",at="x\"y"} 30
# HELP b_total Second
# TYPE b_total counter
b_total{of="1",at="x\"y"} 20
b_total{of="2",at="x\"y"} 40
# HELP c Third
# TYPE c gauge
c 5
# HELP d_total Fourth
# TYPE d_total counter
d_total 2.5
"#;
        assert_eq!(out, wanted);
    }

    #[test]
    fn label_values_escape_only_backslash_quote_and_newline() {
        const UP: Metric = Metric::gauge("up", &["mountpoint"], "Up");
        for (mountpoint, written) in [
            ("/mnt/a\tb", "/mnt/a\tb"),
            ("/mnt/cafe\u{301}", "/mnt/cafe\u{301}"),
            ("/mnt/\"a\"", r#"/mnt/\"a\""#),
            (r"/mnt/a\n", r"/mnt/a\\n"),
            ("/mnt/a\nb", r"/mnt/a\nb"),
            ("/mnt/\te\u{301}\"\\\n", "/mnt/\te\u{301}\\\"\\\\\\n"),
        ] {
            let mut out = String::new();
            UP.line(&mut out, &[mountpoint], 1);
            assert_eq!(out, format!("up{{mountpoint=\"{written}\"}} 1\n"));
        }
    }

    #[test]
    fn a_histogram_ends_with_everything_and_empty_labels_are_left_out() {
        const SECONDS: Metric = Metric::histogram("s", &["of", "at"], "Seconds");
        let mut out = String::new();
        SECONDS.distribution(&mut out, &["1", ""], [("0.1", 2), ("1", 3)].into_iter(), 4, 7.5);
        let wanted = r#"s_bucket{of="1",le="0.1"} 2
s_bucket{of="1",le="1"} 3
s_bucket{of="1",le="+Inf"} 4
s_sum{of="1"} 7.5
s_count{of="1"} 4
"#;
        assert_eq!(out, wanted);
    }
}
