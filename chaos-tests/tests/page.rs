//! The masters' page in a real browser, on a real cluster: Chromium without a window, which takes commands over a pipe.
//! `FUSEFS_SCREENSHOTS=DIR` has it leave pictures there.

use crate::disks::{Small, fill};
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{
    shell::sh,
    stack::{Stack, eventually},
};
use fusefs_local_cluster::Shape;
use serde_json::{Value, json};
use std::{
    fs,
    io::{BufRead, BufReader, Write},
    path::{Path, PathBuf},
    process::{Child, ChildStdin, ChildStdout, Command, Stdio},
    time::Duration,
};

const SHAPE: Shape = Shape { masters: 3, metanodes: 4 };
/// One replica moves at a time, so that there is a repair to be seen.
const ENV: &[(&str, &str)] =
    &[("FUSEFS_HEAL_GRACE_MS", "5000"), ("FUSEFS_LEVEL_AFTER_MS", "1000"), ("FUSEFS_MOVES_MAX", "1")];
const SOON: Duration = Duration::from_secs(60);
/// Pixels. What is below is in the pictures, too.
const SCREEN_HEIGHT: u64 = 900;
/// Chromium ends after so many seconds, whatever happens: then a test that waits for it fails.
const LIFE_S: &str = "240";
/// Chromium reads commands from descriptor 3, and replies on 4.
const START: &str = "exec timeout \"$@\" 3<&0 4>&1 </dev/null >/dev/null 2>&1";
const FLAGS: &[&str] = &[
    "--headless=new",
    "--remote-debugging-pipe",
    "--no-sandbox", // which root cannot have
    "--no-first-run",
    "--disable-gpu",
    "--disable-dev-shm-usage",
    "--disable-background-networking",
    "--hide-scrollbars",
];

/// A browser with one page. Commands and replies are JSON, each with a zero byte behind it.
struct Browser {
    process: Child,
    orders: ChildStdin,
    replies: BufReader<ChildStdout>,
    sent: u64,
    /// Names the page in commands; empty = there is none yet.
    page: String,
    /// All that the page has asked for.
    requests: Vec<String>,
}

impl Browser {
    fn start(profile: &Path) -> Result<Browser> {
        let profile = format!("--user-data-dir={}", profile.display());
        let mut command = Command::new("sh");
        command.args(["-c", START, "sh", LIFE_S, "chromium"]).args(FLAGS).arg(profile);
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let orders = process.stdin.take().context("no pipe to Chromium")?;
        let replies = BufReader::new(process.stdout.take().context("no pipe from Chromium")?);
        let (page, requests) = (String::new(), Vec::new());
        let mut browser = Browser { process, orders, replies, sent: 0, page, requests };
        let target = browser.order("Target.createTarget", json!({"url": "about:blank"}))?["targetId"].take();
        let attached = browser.order("Target.attachToTarget", json!({"targetId": target, "flatten": true}))?;
        browser.page = attached["sessionId"].as_str().context("no page")?.to_owned();
        browser.order("Network.enable", json!({}))?;
        Ok(browser)
    }

    fn order(&mut self, method: &str, params: Value) -> Result<Value> {
        self.sent += 1;
        let mut order = json!({"id": self.sent, "method": method, "params": params});
        if !self.page.is_empty() {
            order["sessionId"] = self.page.as_str().into();
        }
        self.orders.write_all(format!("{order}\0").as_bytes())?;
        loop {
            let mut reply = Vec::new();
            self.replies.read_until(0, &mut reply)?;
            let reply =
                reply.strip_suffix(&[0]).context("Chromium has ended. Is it installed? apt install chromium")?;
            let mut reply: Value = serde_json::from_slice(reply)?;
            if reply["method"] == "Network.requestWillBeSent" {
                self.requests.extend(reply["params"]["request"]["url"].as_str().map(str::to_owned));
            }
            if reply["id"] == self.sent {
                ensure!(reply["error"].is_null(), "{method}: {reply}");
                return Ok(reply["result"].take());
            }
        }
    }

    /// The value of an expression in the page.
    fn value(&mut self, expression: &str) -> Result<Value> {
        let params = json!({"expression": expression, "returnByValue": true, "awaitPromise": true});
        let mut reply = self.order("Runtime.evaluate", params)?;
        ensure!(reply["exceptionDetails"].is_null(), "{expression}: {reply}");
        Ok(reply["result"]["value"].take())
    }

    fn open(&mut self, url: &str) -> Result<()> {
        self.order("Page.navigate", json!({"url": url})).map(drop)
    }

    fn log_in(&mut self, token: &str) -> Result<()> {
        let fill = format!("document.querySelector('#token').value = {}", json!(token));
        self.value(&fill)?;
        self.value("document.querySelector('form').requestSubmit()").map(drop)
    }

    /// Waits until a user can read all of these texts. The page is made to send its request at once.
    fn shows(&mut self, texts: &[&str]) -> Result<()> {
        eventually(SOON, || {
            let read = "(async () => { if (window.ask) await ask(); return document.body.innerText; })()";
            let page = self.value(read)?;
            let page = page.as_str().unwrap_or_default();
            let missing: Vec<_> = texts.iter().filter(|text| !page.contains(**text)).collect();
            ensure!(missing.is_empty(), "{missing:?} is missing in:\n{page}");
            Ok(true)
        })
    }

    fn queries(&self) -> usize {
        self.requests.iter().filter(|url| url.ends_with("/ui/data")).count()
    }

    /// Sets width and colours, and takes a picture if there is a place for it.
    fn look(&mut self, name: &str, width: u32, colours: &str) -> Result<()> {
        let size = |height: u64| json!({"width": width, "height": height, "deviceScaleFactor": 1, "mobile": false});
        self.order("Emulation.setDeviceMetricsOverride", size(SCREEN_HEIGHT))?;
        let colours = json!({"features": [{"name": "prefers-color-scheme", "value": colours}]});
        self.order("Emulation.setEmulatedMedia", colours)?;
        let wide = self.value("document.documentElement.scrollWidth")?;
        ensure!(wide.as_u64() <= Some(width.into()), "{name}: {wide} pixels are wider than the screen");
        let clipped =
            self.value("[...document.querySelectorAll('section')].some((s) => s.scrollWidth > s.clientWidth)")?;
        ensure!(clipped == false, "{name}: a section is clipped");
        let Some(dir) = std::env::var_os("FUSEFS_SCREENSHOTS").map(PathBuf::from) else { return Ok(()) };
        let all = self.value("document.documentElement.scrollHeight")?.as_u64().context("no height")?;
        self.order("Emulation.setDeviceMetricsOverride", size(all))?;
        let picture = self.order("Page.captureScreenshot", json!({}))?;
        self.order("Emulation.setDeviceMetricsOverride", size(SCREEN_HEIGHT))?;
        fs::create_dir_all(&dir)?;
        fs::write(dir.join("base64"), picture["data"].as_str().context("no picture")?)?;
        sh(&dir, "sh", &["-c", &format!("base64 -d base64 >page-{name}.png; rm base64")]).map(drop)
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        self.page.clear();
        let _ = self.order("Browser.close", json!({})); // it may have ended
        let _ = self.process.wait();
    }
}

/// Checks: SEMANTICS token-scope.
#[test]
#[ignore = "full: renders many pages in Chromium"]
fn a_browser_shows_how_the_cluster_is_and_asks_no_other_server() -> Result<()> {
    let mut stack = Stack::start_with(SHAPE, ENV)?;
    stack.fusefs(&["volume", "create", "work", "--partitions", "8"])?;
    stack.mount("work", &[])?;
    fs::write(stack.at(0).join("file"), vec![7; 3 << 20])?;
    let pages: Vec<String> = stack.dir.master_addrs().iter().map(|addr| format!("http://{addr}/ui")).collect();
    let token = fs::read_to_string(stack.dir.token_file())?;
    let mut browser = Browser::start(&stack.tmp().join("chromium"))?;

    browser.open(&pages[0])?;
    browser.shows(&["Token", "Log in"])?;
    browser.look("login", 360, "light")?;
    browser.log_in("a-token-of-another-cluster")?;
    browser.shows(&["This token does not open the page"])?;
    browser.log_in(token.trim())?;
    let (nodes, mount) = (stack.dir.metanode_addrs(), stack.at(0).display().to_string());
    let well = ["Data is safe: all replicas are up.", "Nothing is being rebuilt or moved.", &nodes[0], &mount];
    for page in &pages {
        browser.shows(&well)?;
        browser.open(page)?; // one login is good for all masters
    }
    browser.shows(&well)?;
    for (name, width, colours) in [("light", 1440, "light"), ("dark", 1440, "dark"), ("narrow", 360, "light")] {
        browser.look(name, width, colours)?;
    }

    // By itself it asks again, and leaves the user where they are.
    browser.value("document.querySelector('button').focus(); scrollTo(0, 150)")?;
    let before = browser.queries();
    eventually(SOON, || {
        browser.value("0")?; // brings what has happened since
        Ok(browser.queries() > before + 1)
    })?;
    let place = browser.value("[document.activeElement.tagName, scrollY]")?;
    ensure!(place == json!(["BUTTON", 150]), "{place}");

    ensure!(stack.servers.metanodes[0].kill(), "it was not running");
    browser.shows(&["DOWN, no heartbeat for", &format!("metanode {} has been unresponsive for", nodes[0])])?;
    browser.look("away", 1440, "light")?;
    browser.shows(&["being rebuilt or moved, for", "work/", "lost"])?;
    browser.look("repair", 1440, "light")?;

    let wrong = json!({"name": "fusefs_page", "value": "wrong", "url": pages[0], "path": "/ui"});
    let good = browser.order("Network.getCookies", json!({"urls": [pages[0]]}))?["cookies"][0]["value"].take();
    browser.order("Network.setCookie", wrong.clone())?;
    browser.open(&pages[0])?;
    browser.shows(&["Token", "Log in"])?;
    let seen =
        browser.value("fetch('/ui/data').then(async (a) => a.status + document.body.innerText + await a.text())")?;
    let seen = seen.as_str().context("no text")?;
    ensure!(seen.starts_with("401") && !seen.contains("work") && !seen.contains(&nodes[0]), "{seen}");

    let mut right = wrong;
    right["value"] = good;
    browser.order("Network.setCookie", right)?;
    browser.open(&pages[0])?;
    browser.shows(&["work"])?;
    stack.servers.masters.iter_mut().for_each(|master| _ = master.kill());
    browser.shows(&["No answer for ", "work"])?;
    let own = |url: &String| url.starts_with("data:") || pages.iter().any(|page| url.starts_with(page.as_str()));
    ensure!(browser.requests.iter().all(own), "{:?}", browser.requests);
    Ok(())
}

#[test]
fn a_browser_shows_whose_disk_is_full_until_there_is_room_again() -> Result<()> {
    fusefs_chaos_tests::needs::root("small file systems")?;
    let mut stack = Stack::start(Shape { masters: 1, metanodes: 3 })?;
    let (mut small, data) = (Small::default(), stack.dir.metanode_dir(0));
    small.move_server(&mut stack.servers.metanodes[0], &data)?;
    stack.fusefs(&["volume", "create", "work"])?;

    let (token, addr) = (fs::read_to_string(stack.dir.token_file())?, stack.dir.metanode_addrs()[0].clone());
    let mut browser = Browser::start(&stack.tmp().join("chromium"))?;
    browser.open(&format!("http://{}/ui", stack.dir.master_addrs()[0]))?;
    browser.shows(&["Token", "Log in"])?;
    browser.log_in(token.trim())?;
    let well = ["Data is safe: all replicas are up.", "The metanodes have disk space for about"];
    browser.shows(&well)?;
    let filler = fill(&data)?;
    browser.shows(&[&format!("metanode {addr}: "), "MiB are free for its data directory", "(ENOSPC)"])?;
    browser.look("full-disk", 1440, "light")?;
    fs::remove_file(filler)?;
    browser.shows(&well)
}

#[test]
#[ignore = "full: renders many pages in Chromium"]
fn a_browser_shows_how_200_volumes_are_and_one_cause_as_one_problem() -> Result<()> {
    let mut stack = Stack::start(Shape { masters: 1, metanodes: 3 })?;
    let create = |n: usize| stack.fusefs(&["volume", "create", &format!("pvc-{n:03}-{n:028x}"), "--partitions", "1"]);
    std::thread::scope(|scope| {
        let threads: Vec<_> =
            (0..10).map(|t| scope.spawn(move || (t..199).step_by(10).try_for_each(|n| create(n).map(drop)))).collect();
        threads.into_iter().try_for_each(|thread| thread.join().ok().context("a thread has panicked")?)
    })?;
    stack.fusefs(&["volume", "create", "home", "--capacity", "1GiB"])?;
    stack.fusefs(&["snapshot", "create", "home", "before-upgrade", "--now"])?;
    let mut browser = Browser::start(&stack.tmp().join("chromium"))?;
    browser.open(&format!("http://{}/ui", stack.dir.master_addrs()[0]))?;
    browser.shows(&["Token", "Log in"])?;
    browser.log_in(fs::read_to_string(stack.dir.token_file())?.trim())?;
    browser.shows(&["Data is safe: all", "before-upgrade (", "Show 200 volumes", "No job fails"])?;
    [1280, 390].into_iter().try_for_each(|width| browser.look(&format!("many-{width}"), width, "light"))?;

    ensure!(stack.servers.metanodes[0].kill(), "it was not running");
    browser.shows(&["Down to 2 of 3 replicas: ", "and 197 more"])?;
    eventually(SOON, || {
        let problems = browser.value("[...document.querySelectorAll('#problems li')].map((li) => li.innerText)")?;
        ensure!(problems.as_array().is_some_and(|all| all.len() == 1), "{problems}");
        Ok(true)
    })?;
    fs::rename(stack.bucket_dir(), stack.tmp().join("away"))?;
    ensure!(stack.fusefs(&["store", "probe", "main"]).is_err());
    browser.shows(&["job check-keys fails", "other jobs run"])?;
    [1280, 390].into_iter().try_for_each(|width| browser.look(&format!("broken-{width}"), width, "light"))?;

    browser.value("document.querySelectorAll('#more, summary').forEach((one) => one.click())")?;
    browser.shows(&["pvc-198-", "expire-sessions"])?;
    browser.value("byId('filter').value = 'pvc-17'; byId('filter').dispatchEvent(new Event('input'))")?;
    ensure!(browser.value("document.querySelectorAll('#volumes tbody tr').length")? == 10);
    Ok(())
}
