//! Messages that keep users from a mistake.

use crate::Home;

#[test]
fn mounts_of_others_are_refused_by_name_and_missing_ones_are_said() {
    let home = Home::new();
    // Always mounted, and always busy.
    for command in ["umount", "upgrade"] {
        let foreign = home.fusefs([command, "/proc"]);
        let said = &foreign.stderr;
        assert!(
            foreign.code == 1 && said.starts_with("fusefs: /proc is a mount of ") && said.contains("not of fusefs"),
            "{said}"
        );
        let nothing = home.fusefs([command, "."]);
        assert!(nothing.code == 1 && nothing.stderr.starts_with("fusefs: nothing is mounted at "), "{nothing:?}");
    }
}

#[test]
fn a_missing_setting_names_flag_variable_and_key() {
    let home = Home::new();
    for (line, says) in [
        (&["master"][..], "--data-dir is missing; it can also be FUSEFS_DATA_DIR, or data_dir in the file of --config"),
        (
            &["metanode", "--data-dir", "d"],
            "--master is missing; it can also be FUSEFS_MASTER, or masters in the file of",
        ),
        (&["csi"], "needs --endpoint <unix:///PATH> (or CSI_ENDPOINT)"),
        (&["status"], "which cluster? Give --master HOST[:PORT] or set FUSEFS_MASTER"),
        (&["master", "--data-dir", "d", "--listen", "a:b"], "listen: `a:b` is no address"),
    ] {
        let ended = home.fusefs(line);
        assert!(ended.code == 64 && ended.stderr.contains(says), "{line:?}: {ended:?}");
    }
    std::fs::write(home.path().join("m.toml"), "lisen = 1\n").unwrap();
    let ended = home.fusefs(["master", "--config", "m.toml", "--data-dir", "d"]);
    assert!(ended.code == 64 && ended.stderr.contains("unknown field `lisen`"), "{ended:?}");
    assert!(!home.path().join("d").exists(), "nothing was begun");
}

#[test]
fn invalid_settings_of_a_server_exit_with_64() {
    let home = Home::new();
    std::fs::write(home.path().join("token"), "a-token-of-a-cluster").unwrap();
    std::fs::write(home.path().join("short.toml"), "delegation_timeout_ms = 5000\n").unwrap();
    let ends = |line: &str, code, says| {
        let dir = line.split(' ').next().unwrap();
        let ended = home.fusefs(line.split(' ').chain(["--data-dir", dir]));
        assert!(ended.code == code && ended.stderr.contains(says), "{line}: {ended:?}");
    };
    for server in ["master", "metanode --master 127.0.0.1:1"] {
        ends(&format!("{server} --listen 0.0.0.0:0"), 64, "a cluster token is required");
    }
    ends("master --listen 127.0.0.1:0 --peers 127.0.0.1:1,127.0.0.1:2", 64, "is not among the --peers");
    ends("metanode --master 127.0.0.1:1 --config short.toml", 64, "delegation_timeout_ms");
    // Files that others provide may be right at the next start.
    ends("master --token-file later", 1, "cannot read the cluster token");
    ["ca.crt", "tls.crt", "tls.key"].iter().for_each(|file| std::fs::write(home.path().join(file), "").unwrap());
    ends("master --listen 127.0.0.1:0 --token-file token", 1, "cannot be used");
}
