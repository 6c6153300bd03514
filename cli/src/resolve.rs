//! Settings of a role: defaults < file (TOML) < environment (`FUSEFS_*`) < flags, resolved once.

use crate::misuse::Misuse;
use anyhow::{Context, Error, Result};
use fusefs_types::units;
use serde::de::DeserializeOwned;
use std::path::Path;

/// Builds settings `T` from a TOML file, `FUSEFS_<FIELD>` variables for `fields` (numbers and booleans are recognised),
/// and flags. An unknown key in the file is an error that names it.
pub fn settings<T: DeserializeOwned>(file: Option<&Path>, fields: &[&str], flags: toml::Table) -> Result<T> {
    let mut table = match file {
        Some(path) => {
            let text = fusefs_wire::read_config_text(path)
                .with_context(|| format!("reading the settings file {}", path.display()))?;
            let refused = |e| Misuse::error(format!("the settings file {}, {}", path.display(), in_line(&text, &e)));
            text.parse::<toml::Table>().map_err(refused)?
        }
        None => toml::Table::new(),
    };
    for field in fields {
        if let Ok(text) = std::env::var(format!("FUSEFS_{}", field.to_ascii_uppercase())) {
            table.insert((*field).to_owned(), value(&text));
        }
    }
    table.extend(flags);
    for (key, value) in &mut table {
        if let Some(meant) = value.as_str().and_then(|text| meaning(key, text)) {
            *value = meant;
        }
    }
    table.try_into().map_err(|e: toml::de::Error| {
        let key = e.message().strip_prefix("missing field `").and_then(|rest| rest.strip_suffix('`'));
        key.map_or_else(|| Misuse::error(format!("settings: {e}")), missing)
    })
}

/// What a text means for a key, whose name tells its kind: `4G`, `30s`, `~/data`. None: it stays as it is.
fn meaning(key: &str, text: &str) -> Option<toml::Value> {
    let number = if key.ends_with("_dir") || key.ends_with("_file") {
        // A server that took the `~` literally has its data there.
        let below = text.strip_prefix("~/").filter(|_| !Path::new(text).exists())?;
        return Some(std::env::home_dir()?.join(below).to_str()?.into());
    } else if key.contains("_bytes") || ["memory", "capacity"].contains(&key) {
        units::parse(text).ok()
    } else if key.ends_with("_ms") {
        units::millis(text)
    } else {
        units::seconds(text).filter(|_| key.ends_with("_s"))
    };
    Some(i64::try_from(number?).ok()?.into())
}

/// Keys whose flag has another name.
const FLAGS: &[(&str, &str)] = &[("masters", "master"), ("cluster_token_file", "token_file")];

/// Says how to give a setting that is missing.
pub fn missing(key: &str) -> Error {
    let name = FLAGS.iter().find(|(of, _)| *of == key).map_or(key, |(_, name)| *name);
    let (flag, variable) = (name.replace('_', "-"), name.to_ascii_uppercase());
    Misuse::error(format!("--{flag} is missing; it can also be FUSEFS_{variable}, or {key} in the file of --config"))
}

/// What is wrong with a file, and where.
pub fn in_line(text: &str, e: &toml::de::Error) -> String {
    let before = text.as_bytes().iter().take(e.span().map_or(0, |span| span.start));
    format!("line {}: {}", 1 + before.filter(|byte| **byte == b'\n').count(), e.message())
}

fn value(text: &str) -> toml::Value {
    text.parse::<i64>()
        .map(toml::Value::Integer)
        .or_else(|_| text.parse::<bool>().map(toml::Value::Boolean))
        .unwrap_or_else(|_| toml::Value::String(text.to_owned()))
}

/// A table of the flags that were given.
#[derive(Default)]
pub struct Flags(toml::Table);

impl Flags {
    /// Adds a flag unless it was left out.
    pub fn set(mut self, key: &str, v: Option<impl Into<toml::Value>>) -> Flags {
        if let Some(v) = v {
            self.0.insert(key.to_owned(), v.into());
        }
        self
    }
    /// Adds a path.
    pub fn path(self, key: &str, v: Option<&Path>) -> Flags {
        self.set(key, v.map(|p| p.display().to_string()))
    }
    /// Adds a list unless it is empty.
    pub fn list(self, key: &str, v: &[String]) -> Flags {
        self.set(key, (!v.is_empty()).then(|| v.iter().cloned().map(toml::Value::String).collect::<Vec<_>>()))
    }
    /// The table.
    pub fn table(self) -> toml::Table {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    #[derive(Debug, PartialEq, serde::Deserialize)]
    #[serde(deny_unknown_fields)]
    struct S {
        listen: String,
        #[serde(default)]
        grace_ms: u64,
        #[serde(default)]
        peers: Vec<String>,
    }

    #[test]
    fn flags_win_over_the_file_and_unknown_keys_are_named() {
        let mut file = tempfile_in_target();
        write!(file.1, "listen = \"a:1\"\ngrace_ms = 5\n").unwrap();
        let s: S = settings(
            Some(&file.0),
            &[],
            Flags::default().set("listen", Some("b:2")).list("peers", &["x".into()]).table(),
        )
        .unwrap();
        assert_eq!(s, S { listen: "b:2".into(), grace_ms: 5, peers: vec!["x".into()] });
        writeln!(file.1, "lisen = 1").unwrap();
        let e = settings::<S>(Some(&file.0), &[], toml::Table::new()).unwrap_err();
        assert!(format!("{e:#}").contains("lisen"), "{e:#}");
        std::fs::remove_file(file.0).unwrap();
        let e = settings::<S>(None, &[], toml::Table::new()).unwrap_err().to_string();
        assert!(e.contains("--listen is missing") && e.contains("FUSEFS_LISTEN"), "{e}");
        let wanted = "--master is missing; it can also be FUSEFS_MASTER, or masters in the file of --config";
        assert_eq!(missing("masters").to_string(), wanted);
        let text = "a = 1\nb = = 2\n";
        let refused = in_line(text, &text.parse::<toml::Table>().unwrap_err());
        assert!(refused.starts_with("line 2: "), "{refused}");
    }

    #[test]
    fn settings_take_units_and_the_home_directory() {
        let number = |key, text| meaning(key, text).and_then(|value| value.as_integer());
        assert_eq!((number("memory", "4G"), number("move_bytes_per_s", "1MB")), (Some(4 << 30), Some(1_000_000)));
        assert_eq!((number("lease_ms", "30s"), number("mount_token_s", "1h30m")), (Some(30_000), Some(5400)));
        assert_eq!(
            (meaning("zone", "1h"), meaning("memory", "much"), meaning("data_dir", "/a/~/b")),
            (None, None, None)
        );
        let home = std::env::home_dir().unwrap().join("data");
        assert_eq!(meaning("data_dir", "~/data"), Some(home.to_str().unwrap().into()));
    }

    fn tempfile_in_target() -> (std::path::PathBuf, std::fs::File) {
        let path = std::env::temp_dir().join(format!("fusefs-settings-{}.toml", std::process::id()));
        let file = std::fs::File::create(&path).unwrap();
        (path, file)
    }
}
