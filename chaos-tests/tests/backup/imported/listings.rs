//! Listings that the real servers of the tests refuse to produce.

use super::*;
use std::{
    io::{BufRead, BufReader},
    net::TcpListener,
};

/// Serves a public bucket that lists these keys, which are as in a URL. Any key but `denied` can be read, and has `x`
/// unless it is `grown`.
fn serve(keys: &[&str]) -> Result<String> {
    let row = |key: &&str| {
        let (size, etag) = (u8::from(*key != "marker/"), if *key == "untagged" { "" } else { "e" });
        let class = if *key == "cold" { "GLACIER" } else { "STANDARD" };
        format!(
            "<Contents><Key>{key}</Key><Size>{size}</Size><ETag>{etag}</ETag>\
             <StorageClass>{class}</StorageClass></Contents>"
        )
    };
    let (rows, listener) = (String::from_iter(keys.iter().map(row)), TcpListener::bind("127.0.0.1:0")?);
    let listing = format!("<ListBucketResult><EncodingType>url</EncodingType>{rows}</ListBucketResult>");
    let add = format!("source add lake http://{}/bucket --anonymous", listener.local_addr()?);
    std::thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let head: String =
                BufReader::new(&client).lines().map_while(|line| line.ok().filter(|l| !l.is_empty())).collect();
            let bodies = [("list-type", &*listing), ("?versioning", "<VersioningConfiguration/>"), ("/grown", "xx")];
            let body = bodies.iter().find(|(word, _)| head.contains(word)).map_or("x", |(_, body)| body);
            let (status, len) =
                (if head.contains("Signature") || head.contains("/denied") { 403 } else { 200 }, body.len());
            let _ = write!(
                client,
                "HTTP/1.1 {status} X\r\netag: e\r\nconnection: close\r\ncontent-length: {len}\r\n\r\n{body}"
            );
        }
    });
    Ok(add)
}

/// Checks: PROTOCOL 107.
#[test]
fn odd_keys_are_named_and_a_short_listing_deletes_nothing_unless_a_bug_is_injected() -> Result<()> {
    let (mut stack, long) = (Stack::start(ONE)?, "n".repeat(256));
    let odd = ["../up", "/abs", "a", "a//b", "a/./b", "n%00l", "%FF", &long, "slash/", "cold", "untagged", "link/%1B"];
    run(&stack, &serve(&[&odd[..], &["a/b", "marker/", "two%0Alines+%2B"]].concat())?)?;
    run(&stack, "volume create work --partitions 1")?;
    stack.mount("work", &[])?;
    std::os::unix::fs::symlink("a", stack.at(0).join("link"))?;
    for counts in ["2 created", "2 unchanged"] {
        let said = ends_with(&stack, 2, "import lake work")?;
        ensure!(
            said.matches("skipped \"").count() == odd.len() && said.contains(counts) && !said.contains('\x1b'),
            "{said}"
        );
    }
    stack.mount("work", &[])?;
    let names = Vec::from_iter(manifest(stack.at(1))?.into_keys());
    assert_eq!(names, ["a", "a/b", "link", "marker", "two\nlines +"].map(PathBuf::from));
    run(&stack, &serve(&[])?)?;
    says(&stack, 1, "import lake work --delete", "has no objects")?;
    run(&stack, &serve(&["other"])?)?;
    for bug in ["", "trusts-listing"] {
        injected(&stack, bug, "import lake work --delete")?;
        assert_eq!(fs::read(stack.at(0).join("a/b")).is_ok(), bug.is_empty());
    }
    Ok(())
}

#[test]
fn a_denied_key_hides_no_lost_one() -> Result<()> {
    let stack = Stack::start(ONE)?;
    let denied = Vec::from_iter((0..60).map(|n| format!("denied{n}")));
    let keys = Vec::from_iter(["a"].into_iter().chain(denied.iter().map(String::as_str)).chain(["grown"]));
    for line in
        [&serve(&keys)?, "volume create work --partitions 1", "import lake work", "snapshot create work saved --now"]
    {
        run(&stack, line)?;
    }
    let said = refusal(&stack, "fsck work")?;
    ensure!(said.contains("cannot read key \"denied") && said.contains("/grown"), "{said}");
    let said = ends_with(&stack, 4, "backup verify")?;
    ensure!(said.contains("\"grown\"") && said.contains("40 more denied keys"), "{said}");
    Ok(())
}
