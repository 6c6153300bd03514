//! What servers count, read from their port as Prometheus does.

use crate::wires::spoken;
use anyhow::{Context, Result, bail, ensure};
use std::{collections::BTreeMap, time::Duration};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::timeout,
};

/// Longest answer: a metanode with all the replicas that it may have.
const ANSWER_BYTES_MAX: u64 = 256 << 20;
/// How long a server may take.
const ANSWER_MAX: Duration = Duration::from_secs(3);

/// A line of the answer.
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
pub async fn metrics(addr: &str, token: &[u8]) -> Result<Vec<Sample>> {
    let asked = timeout(ANSWER_MAX, get(addr, "/metrics", token)).await;
    Ok(parse(&asked.with_context(|| format!("{addr} does not answer"))??))
}

async fn get(addr: &str, path: &str, token: &[u8]) -> Result<String> {
    let mut stream = spoken().connect(addr, ANSWER_MAX).await.with_context(|| format!("connecting to {addr}"))?;
    let bearer = format!("authorization: Bearer {}", String::from_utf8_lossy(token));
    let request = format!("GET {path} HTTP/1.1\r\nhost: {addr}\r\n{bearer}\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut bytes = Vec::new();
    stream.take(ANSWER_BYTES_MAX).read_to_end(&mut bytes).await?;
    let text = String::from_utf8_lossy(&bytes);
    let Some((head, body)) = text.split_once("\r\n\r\n") else { bail!("{addr} answers with something else") };
    ensure!(head.starts_with("HTTP/1.1 200 "), "{addr} answers: {}", head.lines().next().unwrap_or_default());
    Ok(body.to_owned())
}

/// Lines of another form are skipped.
pub fn parse(text: &str) -> Vec<Sample> {
    text.lines().filter(|line| !line.starts_with('#')).filter_map(sample).collect()
}

/// Values of our labels have neither quotes nor commas.
fn sample(line: &str) -> Option<Sample> {
    let (series, value) = line.rsplit_once(' ')?;
    let (name, labels) = series.split_once('{').unwrap_or((series, ""));
    let labels = labels.trim_end_matches('}').split(',').filter_map(|label| label.split_once('='));
    let labels = labels.map(|(name, value)| (name.to_owned(), value.trim_matches('"').to_owned())).collect();
    Some(Sample { name: name.to_owned(), labels, value: value.parse().ok()? })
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
}
