//! What servers count, read from their port as Prometheus does.

use anyhow::{Context, Result, bail, ensure};
use fusefs_wire::{HttpError, HttpGet, Networking, http_get};
use std::{collections::BTreeMap, time::Duration};
use tokio::time::timeout;

/// Longest response: that of a metanode with all the replicas that it may have.
const REPLY_BYTES_MAX: usize = 256 << 20;
/// How long a server may take.
const REPLY_TIMEOUT: Duration = Duration::from_secs(3);

/// A line of the response.
#[derive(Clone, Debug, PartialEq)]
pub struct Sample {
    /// Name of the metric, with `_sum`, `_count` or `_bucket` if it is a histogram.
    pub name: String,
    /// Its labels.
    pub labels: BTreeMap<String, String>,
    /// Value.
    pub value: f64,
}

impl Sample {
    /// A label, empty if it is missing.
    pub fn label(&self, name: &str) -> &str {
        self.labels.get(name).map_or("", String::as_str)
    }
}

/// What a metanode counts. `token`: the cluster token or an access token; empty in a cluster without any.
pub async fn metrics(networking: &Networking, addr: &str, token: &[u8]) -> Result<Vec<Sample>> {
    let asked = timeout(REPLY_TIMEOUT, get(networking, addr, "/metrics", token)).await;
    Ok(parse(&asked.with_context(|| format!("{addr} does not answer"))??))
}

async fn get(networking: &Networking, addr: &str, path: &str, token: &[u8]) -> Result<String> {
    let stream = networking.connect(addr, REPLY_TIMEOUT).await.with_context(|| format!("connecting to {addr}"))?;
    let get =
        HttpGet { host: addr, path, bearer: Some(token), body_bytes_max: REPLY_BYTES_MAX, time_max: REPLY_TIMEOUT };
    let response = match http_get(stream, get).await {
        Ok(response) => response,
        Err(HttpError::NotHttp) => bail!("{addr} answers with something else"),
        Err(HttpError::TimedOut(_)) => bail!("{addr} does not answer"),
        Err(e) => return Err(e).with_context(|| format!("reading {path} of {addr}")),
    };
    ensure!(response.status() == 200, "{addr} answers: HTTP/1.1 {}", response.status());
    Ok(String::from_utf8_lossy(response.body()).into_owned())
}

/// Lines of another form are skipped.
pub fn parse(text: &str) -> Vec<Sample> {
    text.lines().filter(|line| !line.starts_with('#')).filter_map(sample).collect()
}

fn sample(line: &str) -> Option<Sample> {
    let (series, value) = line.rsplit_once(' ')?;
    let (name, mut rest) = series.split_once('{').unwrap_or((series, "}"));
    let mut labels = BTreeMap::new();
    while rest != "}" {
        let (label, quoted) = rest.split_once("=\"")?;
        let (text, after) = label_value(quoted)?;
        labels.insert(label.to_owned(), text);
        rest = after.strip_prefix(',').unwrap_or(after);
    }
    Some(Sample { name: name.to_owned(), labels, value: value.parse().ok()? })
}

/// Unescapes a label value up to its closing quote, and returns what follows the quote. The Prometheus text format has
/// three escapes. Any other is kept as written.
fn label_value(quoted: &str) -> Option<(String, &str)> {
    let (mut value, mut chars) = (String::new(), quoted.chars());
    loop {
        match chars.next()? {
            '"' => return Some((value, chars.as_str())),
            '\\' => match chars.next()? {
                'n' => value.push('\n'),
                escaped @ ('\\' | '"') => value.push(escaped),
                other => value.extend(['\\', other]),
            },
            plain => value.push(plain),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_have_a_name_labels_and_a_value() {
        let text = "# HELP a First\n# TYPE a gauge\na{of=\"1\",at=\"x y\"} 10\nb_total 2.5\nrubbish\nc x\n";
        let found = parse(text);
        assert_eq!(found.len(), 2);
        assert_eq!((found[0].name.as_str(), found[0].label("of"), found[0].label("at")), ("a", "1", "x y"));
        assert_eq!((found[1].name.as_str(), found[1].label("of"), found[1].value), ("b_total", "", 2.5));
    }

    #[test]
    fn label_values_are_unescaped_as_prometheus_specifies() {
        for (written, value) in [
            (r#"a\\b\"c\nd"#, "a\\b\"c\nd"),
            (r"\\n\\", r"\n\"),
            ("tab\te\u{301}", "tab\te\u{301}"),
            ("a,b={c} d}", "a,b={c} d}"),
            (r"\t\u{301}", r"\t\u{301}"),
            ("", ""),
        ] {
            let found = parse(&format!("m{{at=\"{written}\",next=\"1\"}} 2\n"));
            assert_eq!((found[0].label("at"), found[0].label("next"), found[0].value), (value, "1", 2.0));
        }
        assert_eq!(parse("m{at=\"open} 1\nm{at=\"x\\ 1\nm{at=\"x\" 1\n"), []);
    }
}
