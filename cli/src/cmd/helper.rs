//! `mount.fusefs`: lets `mount -t fusefs VOLUME DIR -o master=HOST:PORT,...` and fstab work. Install it as a link to
//! the binary: `ln -s $(command -v fusefs) /sbin/mount.fusefs`.

use super::kernel_options::KernelOptions;
use crate::misuse::Misuse;
use anyhow::{Result, bail};
use std::{ffi::OsString, path::Path};

/// The second one is for the remount of a mount that is not in fstab: mount(8) then takes the kernel's type.
const NAMES: &[&str] = &["mount.fusefs", "mount.fuse.fusefs"];
const REMOUNT: &str = "remount";
/// What the kernel shows of a FUSE mount. mount(8) passes it back in a remount.
const SHOWN: &[&str] = &["user_id=", "group_id="];
/// Options that mount(8) and fstab use for themselves. Permissions are always checked. Options that restrict the
/// mount are in [`KernelOptions`].
const IGNORED: &[&str] = &["_netdev", "auto", "noauto", "nouser", "defaults", "nofail", "default_permissions"];
/// Our options that take a value, as flags of `fusefs mount`.
const VALUES: &[&str] = &[
    "master",
    "token_file",
    "attr_validity",
    "cache_inodes",
    "cache_mib",
    "cache_dir",
    "cache_size",
    "write_buffer_mib",
    "threads",
    "io_timeout",
    "close",
    "close_timeout",
    "state_dir",
    "journal_mib",
    "keep_parked",
    "log",
    "recovery",
    "squash",
    "uid",
    "gid",
    "umask",
];
/// Our options without a value.
const FLAGS: &[&str] = &[
    "allow_other",
    "exact_names",
    "inode32",
    "insecure",
    "local_locks",
    "mac_names",
    "nfs",
    "nfs_tcp",
    "no_delegations",
    "no_read_leases",
    "no_keeper",
    "no_watchdog",
    "no_protect",
];

/// Whether mount(8) has started this program.
pub fn is_mount_helper(args: &[OsString]) -> bool {
    let name = args.first().and_then(|path| Path::new(path).file_name());
    name.is_some_and(|name| NAMES.iter().any(|known| name == *known))
}

/// The arguments of `mount.fusefs SOURCE DIR [-sfnvr] [-o OPTIONS]`. Short flags can be bundled, as with mount(8).
#[derive(Default)]
struct Call {
    places: Vec<String>,
    options: Vec<String>,
    is_dry_run: bool,
    unknown_flags: Vec<String>,
}

impl Call {
    /// Parses a command line that starts with the program's name.
    fn parse(args: &[OsString]) -> Call {
        let mut call = Call::default();
        let mut args = args.iter().skip(1).map(|arg| arg.to_string_lossy().into_owned());
        while let Some(arg) = args.next() {
            let (flag, value) = arg.split_once('=').unwrap_or((&arg, ""));
            match (flag, arg.strip_prefix('-')) {
                (_, None) => call.places.push(arg.clone()),
                ("--read-only", _) => call.take_letters("r"),
                ("--options", _) => call.take_options(value, &mut args),
                (_, Some(long)) if long.starts_with('-') => call.unknown_flags.push(arg.clone()),
                (_, Some(bundle)) => {
                    let (letters, options) = bundle.split_once('o').map_or((bundle, None), |(l, o)| (l, Some(o)));
                    if !letters.chars().all(|letter| "sfnvr".contains(letter)) {
                        call.unknown_flags.push(arg.clone());
                        continue;
                    }
                    call.take_letters(letters);
                    if let Some(options) = options {
                        call.take_options(options, &mut args);
                    }
                }
            }
        }
        call
    }

    fn take_letters(&mut self, letters: &str) {
        self.is_dry_run |= letters.contains('f');
        self.options.extend(letters.contains('r').then(|| "ro".to_owned()));
    }

    /// Takes the list that is attached to the flag, or else the next argument.
    fn take_options(&mut self, attached: &str, args: &mut impl Iterator<Item = String>) {
        let list = if attached.is_empty() { args.next().unwrap_or_default() } else { attached.to_owned() };
        self.options.extend(list.split(',').map(String::from));
    }
}

/// Whether mount(8) asks to change a mount that exists.
pub fn is_remount(args: &[OsString]) -> bool {
    Call::parse(args).options.iter().any(|option| option == REMOUNT)
}

/// Whether mount(8) only asks if the mount would be understood (`mount -f`).
pub fn is_dry_run(args: &[OsString]) -> bool {
    Call::parse(args).is_dry_run
}

/// The arguments of `fusefs` that those of mount(8) mean.
///
/// # Errors
/// [`Misuse`].
pub fn from_mount_helper(args: &[OsString]) -> Result<Vec<OsString>> {
    let needs_masters = !is_remount(args) && std::env::var_os("FUSEFS_MASTER").is_none();
    let translated = translate(Call::parse(args)).map_err(|e| Misuse::error(e.to_string()))?;
    // A context would not do: what fstab mounts must not change with `fusefs context use`.
    if needs_masters && !translated.iter().any(|a| a == "--master") {
        return Err(Misuse::error("mount.fusefs: the option master=HOST:PORT is missing"));
    }
    Ok(translated.into_iter().map(OsString::from).collect())
}

/// Translates a call into arguments of `fusefs`. Several masters are joined by `+`, because commas separate options:
/// `master=a:7000+b:7000`.
fn translate(Call { places, mut options, unknown_flags, .. }: Call) -> Result<Vec<String>> {
    if let Some(flag) = unknown_flags.first() {
        bail!("mount.fusefs: unknown flag `{flag}`; known are -r, -f, -s, -n, -v and -o OPTIONS");
    }
    let [source, dir] = &places[..] else {
        bail!("usage: mount.fusefs VOLUME DIRECTORY [-o master=HOST:PORT+HOST:PORT,token_file=FILE,...]")
    };
    let source = as_written(source, &std::env::current_dir().unwrap_or_default());
    if options.iter().any(|o| o == REMOUNT) {
        options.retain(|o| o != REMOUNT && !SHOWN.iter().any(|shown| o.starts_with(shown)));
    }
    let volume = source.strip_prefix("fusefs#").unwrap_or(source);
    let mut out = Vec::from(["fusefs", "mount", volume, dir, "--background", "--unless-mounted"].map(String::from));
    let mut kernel = KernelOptions::default();
    for o in options.iter().filter(|o| !o.is_empty()) {
        match o.split_once('=') {
            Some((k, v)) if VALUES.contains(&k) => {
                out.push(format!("--{}", k.replace('_', "-")));
                // The only list. A path may have a `+` of its own.
                out.push(if k == "master" { v.replace('+', ",") } else { v.to_owned() });
            }
            _ if kernel.take(o) => {}
            None if FLAGS.contains(&o.as_str()) => out.push(format!("--{}", o.replace('_', "-"))),
            None if IGNORED.contains(&o.as_str()) => {}
            _ if o.starts_with("x-") || o.starts_with("comment=") => {}
            None if o.contains(':') => {
                bail!("mount.fusefs: `{o}` is no option; join several masters by +, as in master=HOST:PORT+HOST:PORT")
            }
            _ => bail!(
                "mount.fusefs: unknown option `{o}`; known are ro, allow_suid, allow_dev, noexec, noatime, \
                 strictatime, sync, {}, {}=",
                FLAGS.join(", "),
                VALUES.join("=, ")
            ),
        }
    }
    out.extend(kernel.arguments());
    Ok(out)
}

/// mount(8) makes a path of a source that exists in its working directory: `/home/jane` of `home/jane` at boot. Returns
/// the source as it was written. A path to which a symbolic link there leads stays as it is, and names no volume.
fn as_written<'a>(source: &'a str, here: &Path) -> &'a str {
    let below = |dir: &Path| Path::new(source).strip_prefix(dir).ok().and_then(Path::to_str);
    let is_linked = || {
        let mut targets = here.read_dir().into_iter().flatten().filter_map(|entry| entry.ok()?.path().read_link().ok());
        targets.any(|target| Path::new(source).starts_with(here.join(target)))
    };
    let name = below(Path::new("/")).filter(|name| !name.contains('/'));
    name.or_else(|| below(here).filter(|path| !path.contains('/') || !is_linked())).unwrap_or(source)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subdirectory_that_became_a_path_is_found_unless_a_link_leads_there() {
        let here = tempfile::tempdir().unwrap();
        let path = |rest: &str| format!("{}/{rest}", here.path().display());
        std::os::unix::fs::symlink("srv/users", path("people")).unwrap();
        assert_eq!(as_written(&path("home/jane"), here.path()), "home/jane");
        assert_eq!(as_written(&path("srv/users/jane"), here.path()), path("srv/users/jane"));
    }

    fn args(line: &str) -> Vec<OsString> {
        ["mount.fusefs"].into_iter().chain(line.split(' ')).map(OsString::from).collect()
    }

    fn run(line: &str) -> Result<String, String> {
        translate(Call::parse(&args(line))).map(|v| v.join(" ")).map_err(|e| e.to_string())
    }

    #[test]
    fn a_direct_call_can_ask_for_read_only_as_with_mount() {
        let bundled = ["-rv", "-nr", "-noro", "-no ro", "-oro", "-odefaults,ro"];
        for flag in ["-r", "--read-only", "--options=ro", "--options ro"].into_iter().chain(bundled) {
            assert_eq!(run(&format!("home /mnt {flag}")), run("home /mnt -o ro"), "{flag}");
        }
    }

    #[test]
    fn bundled_flags_ask_for_a_dry_run_or_a_remount() {
        assert!(is_dry_run(&args("home /mnt -rf")));
        assert!(!is_dry_run(&args("home /mnt -odefaults")));
        assert!(is_remount(&args("home /mnt -oremount,ro")));
    }

    #[test]
    fn an_unknown_flag_is_an_error() {
        for flag in ["--json", "-quiet", "-rx"] {
            assert!(run(&format!("home /mnt -sn {flag}")).unwrap_err().contains(flag), "{flag}");
        }
        assert_eq!(run("home /mnt -snv"), run("home /mnt"));
    }

    #[test]
    fn fstab_lines_become_commands() {
        assert_eq!(
            run("home /mnt -o rw,_netdev,master=a:1+b:2,token_file=/t,ro,x-systemd.automount").unwrap(),
            "fusefs mount home /mnt --background --unless-mounted --master a:1,b:2 --token-file /t --read-only"
        );
        assert_eq!(
            run("home /mnt -o state_dir=/var/c++,token_file=/a+b").unwrap(),
            "fusefs mount home /mnt --background --unless-mounted --state-dir /var/c++ --token-file /a+b"
        );
        assert_eq!(
            run("home /mnt -o defaults,suid,squash=all,uid=1000,gid=1000,umask=077").unwrap(),
            "fusefs mount home /mnt --background --unless-mounted --squash all --uid 1000 --gid 1000 --umask 077 --suid"
        );
        assert!(
            run("home /mnt -o cache_dir=/var/cache/home,cache_size=20G")
                .unwrap()
                .ends_with(" --cache-dir /var/cache/home --cache-size 20G")
        );
        assert!(run("home /mnt -o close=journal").unwrap().ends_with(" --close journal"));
        assert!(run("home /mnt -o inode32").unwrap().ends_with(" --inode32"));
        assert_eq!(run("/home /mnt -o default_permissions"), run("home /mnt"));
        assert_ne!(run("/srv/home /mnt"), run("home /mnt"), "the target of a link is another volume");
        assert!(run("home /mnt -o log=debug,keep_parked=1w").unwrap().ends_with(" --log debug --keep-parked 1w"));
        assert!(run("home").is_err());
        assert!(run("home /mnt -o mistake=1").unwrap_err().contains("mistake"));
        assert!(run("home /mnt -o lazytime").is_err(), "nothing that is asked for is dropped");
        assert!(run("home /mnt -o master=a:1,b:2").unwrap_err().contains("master=HOST:PORT+HOST:PORT"));
    }
}
