//! The `fusefs mount` command that `fusefs dev` runs.

use crate::args::{DevArgs, MountArgs, MountOptions};
use anyhow::{Context, Result};
use fusefs_local_cluster::ClusterDir;
use serde_json::Value;
use std::{
    ffi::OsString,
    path::{Path, PathBuf},
};

/// State directory of a volume's mount. It lies in the data directory, so that a journal is moved and removed with the
/// only cluster that can take it.
pub fn state_dir(data_dir: &Path, volume: &str) -> PathBuf {
    data_dir.join(format!("mount-{volume}"))
}

/// The data directory of the `fusefs dev` that has made this mount; None = another command has made it.
pub fn data_dir_of(mount: &MountArgs) -> Option<&Path> {
    let data_dir = mount.cluster.token_file.as_deref()?.parent()?;
    (mount.supervision.state_dir == Some(state_dir(data_dir, &mount.volume))).then_some(data_dir)
}

/// Arguments of `fusefs mount`, which returns when the mount serves. The directory underneath stays writable: scripts
/// remove it after they have killed everything.
pub fn command(a: &DevArgs, dir: &ClusterDir, point: &Path) -> Result<Vec<OsString>> {
    let mut words: Vec<OsString> = ["--background", "--no-protect"].map(Into::into).into();
    words.extend(["--master".into(), dir.master_addrs().join(",").into()]);
    words.extend(["--token-file".into(), dir.token_file().into()]);
    words.extend(["--state-dir".into(), state_dir(dir.root(), &a.volume).into()]);
    words.extend(flags(&a.options)?.into_iter().map(Into::into));
    words.extend(["--".into(), a.volume.clone().into(), point.into()]);
    Ok(words)
}

/// Mount options as flags. Each field is named like its flag, so new options need no line here.
pub fn flags(options: &MountOptions) -> Result<Vec<String>> {
    let cache_dir = options.cache_dir.as_deref().map(std::path::absolute).transpose()?;
    let fields = serde_json::to_value(MountOptions { cache_dir, ..options.clone() }).context("options of the mount")?;
    let flag = |(name, value): (&String, &Value)| {
        let name = name.replace('_', "-");
        match value {
            Value::Null | Value::Bool(false) => None,
            Value::Bool(true) => Some(format!("--{name}")),
            Value::String(text) => Some(format!("--{name}={text}")),
            _ if name == "umask" => options.umask.map(|mode| format!("--{name}={mode:04o}")),
            number => Some(format!("--{name}={number}")),
        }
    };
    Ok(fields.as_object().into_iter().flatten().filter_map(flag).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{Args, Command, FromArgMatches};

    fn parser() -> Command {
        MountOptions::augment_args(Command::new("mount")).no_binary_name(true)
    }

    fn parse(words: &[String]) -> MountOptions {
        MountOptions::from_arg_matches(&parser().try_get_matches_from(words).unwrap()).unwrap()
    }

    #[test]
    fn every_mount_option_of_dev_reaches_the_mount() {
        for option in parser().get_arguments() {
            let name = option.get_long().unwrap();
            let given = match name {
                "squash" => "--squash=all --uid=1 --gid=2".into(),
                "close" => "--close=journal".into(),
                "cache-dir" | "cache-size" => "--cache-dir=/cache --cache-size=1GiB".into(),
                _ if option.get_action().takes_values() => format!("--{name}=27"),
                _ => format!("--{name}"),
            };
            let asked = parse(&given.split(' ').map(String::from).collect::<Vec<_>>());
            assert_eq!(format!("{:?}", parse(&flags(&asked).unwrap())), format!("{asked:?}"));
        }
    }
}
