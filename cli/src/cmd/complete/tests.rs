//! What follows a piece of a command line.

use super::*;

fn root() -> Command {
    let mut root = Cli::command();
    root.build();
    root
}

/// The candidates for a line, with the names that change as `NAMES of MASTER`.
fn after(line: &str) -> String {
    let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
    let ask = |names: NameKind, given: &Given| {
        let master = given.get("master").map_or("current", String::as_str);
        vec![format!("{names:?}-of-{master}")]
    };
    candidates(&root(), &words, ask).join(" ")
}

#[test]
fn each_word_gets_what_can_stand_there() {
    for (line, wanted) in [
        ("vol", "volume"),
        ("node-k", ""),
        ("context ", "add list remove use"),
        ("status --js", "--json"),
        ("volume show ", "Volumes-of-current"),
        ("volume --log debug show --master a:1 Vol", "Volumes-of-a:1"),
        ("volume create v --store ", "Stores-of-current"),
        ("volume create v --store = St", "Stores-of-current"),
        ("volume create v --store=St", "--store=Stores-of-current"),
        ("status --context =", "Contexts-of-current"),
        ("umount ", "Mounts-of-current"),
        ("node drain ", "Nodes-of-current"),
        ("partition move ", "Partitions-of-current"),
        ("partition move 3 --to ", "Nodes-of-current"),
        ("mount v ", ""),
        ("mount --recovery ", "auto slots"),
        ("completions z", "zsh"),
        ("fsck -- ", "Volumes-of-current"),
    ] {
        assert_eq!(after(line), wanted, "{line}");
    }
    assert!(!after("mount --").contains("--attach-generation"), "hidden flags stay hidden");
}

#[test]
fn the_table_names_arguments_that_exist() {
    let root = root();
    for (path, arg, _) in NAMED {
        let words: Vec<String> = path.split(' ').map(str::to_owned).collect();
        let line = TypedLine::read(&root, &words);
        assert_eq!(line.path, *path);
        assert!(line.command.get_arguments().any(|a| a.get_id() == *arg), "{path} {arg}");
    }
}
