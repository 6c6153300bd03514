// Shows what /ui/data says. Names come from strangers: every text is set as text, and nothing here reads HTML.
"use strict";

const EVERY_MS = 5000;
const PATIENCE_MS = 10000;
// An answer that takes longer is missed.
const LATE_MS = 3000;
const POINTS_EVERY_MS = 30000;
// Volumes that are shown until the user asks for all.
const VOLUMES_FIRST = 10;
const HOUR_MS = 3600000;
const OVER = "This login has expired.";
const UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];

const byId = (id) => document.getElementById(id);

// What stays the same is left alone: so scroll, selection and focus stay, too.
function put(node, text) {
  if (node.textContent !== text) node.textContent = text;
}

// Narrow columns break between values, and not before a unit.
function bytes(n) {
  let unit = 0;
  for (; n >= 1024 && unit < UNITS.length - 1; unit++) n /= 1024;
  return (unit ? n.toFixed(1) : n) + "\u00a0" + UNITS[unit];
}

function lasting(ms) {
  const s = Math.floor(ms / 1000);
  if (s >= 172800) return Math.floor(s / 86400) + "\u00a0days";
  return s < 120 ? s + "\u00a0s" : s < 7200 ? Math.floor(s / 60) + "\u00a0min" : Math.floor(s / 3600) + "\u00a0h";
}

// A text below a table, or none.
function note(id, text) {
  put(byId(id), text);
  byId(id).hidden = !text;
}

function list(id, texts) {
  const ul = byId(id);
  texts.forEach((text, n) => put(ul.children[n] || ul.appendChild(document.createElement("li")), text));
  while (ul.children.length > texts.length) ul.lastChild.remove();
  ul.hidden = !texts.length;
}

// The rows of a table. A cell is a text, or a text and its colour.
function table(id, rows) {
  const heads = byId(id).tHead.rows[0].cells, body = byId(id).tBodies[0];
  rows.forEach((cells, r) => {
    const row = body.rows[r] || body.insertRow();
    cells.forEach((cell, c) => {
      const [text, colour] = [].concat(cell);
      const field = row.cells[c] || row.appendChild(document.createElement(c ? "td" : "th"));
      put(field, String(text));
      field.className = [heads[c].className, colour].filter(Boolean).join(" ");
      if (c) field.dataset.head = heads[c].textContent;
      else field.scope = "row";
    });
  });
  while (body.rows.length > rows.length) body.deleteRow(-1);
  byId(id).hidden = !rows.length;
}

// How many rows there are besides those that came, or what to say without any.
function rest(all, shown, none) {
  return all > shown ? "and " + (all - shown) + " more" : all ? "" : none;
}

const of = (used, all) => (all ? bytes(used) + " of " + bytes(all) : bytes(used));

// The last answers of /ui/data and /ui/points, and when the latter was asked for and came.
let latest = null, restorePoints = [], pointsAsked = -Infinity, pointsHeard = 0, showsAll = false;

const aged = (ms) => lasting(ms + performance.now() - pointsHeard);

function backup(b, kept) {
  if (b.age_ms === null) return b.every_ms ? "none yet" : "off";
  const newest = lasting(b.age_ms) + " old";
  const text = kept && kept.count > 1 ? kept.count + ", newest " + newest + ", oldest " + aged(kept.oldest_ms) : newest;
  return b.every_ms ? text : text + "; backup is off";
}

function snapshots(kept) {
  if (!kept) return "";
  const named = kept.snapshots.map(([name, age]) => name + " (" + aged(age) + ")");
  return (named.join(", ") + " " + rest(kept.snapshots_all, named.length, "")).trim();
}

function volumes(data) {
  const kept = new Map(restorePoints.filter((p) => !p.deleted).map((p) => [p.volume, p]));
  const row = (v) => {
    const full = v.capacity ? v.used / v.capacity : 0;
    const more = v.used - v.before;
    const grown = v.before === null ? "" : (more > 0 ? "+" : more < 0 ? "−" : "") + bytes(Math.abs(more));
    return [
      v.name,
      bytes(v.used),
      v.capacity ? [Math.floor(full * 100) + " % of " + v.may_use, full >= 0.9 && "odd"] : v.may_use,
      grown,
      [v.redundancy, (v.missing > 0 || v.replicas === 1) && "odd"],
      backup(v.backup, kept.get(v.name)),
      v.backup.held_bytes ? bytes(v.backup.held_bytes) : "",
      snapshots(kept.get(v.name)),
    ];
  };
  const filter = byId("filter").value.trim().toLowerCase(), wanted = data.volumes.filter((v) => v.name.includes(filter));
  byId("filter").hidden = !filter && data.volumes.length <= VOLUMES_FIRST;
  put(byId("growth"), data.before_ms ? "Last " + lasting(data.before_ms) : "Growth");
  table("volumes", (showsAll ? wanted : wanted.slice(0, VOLUMES_FIRST)).map(row));
  note("more", wanted.length <= VOLUMES_FIRST ? "" : showsAll ? "Show fewer" : "Show " + wanted.length + " volumes");
  const unlisted = data.all.volumes - data.volumes.length;
  const none = filter ? "No name matches." : "There is none yet: fusefs volume create NAME";
  note("volumes-note", unlisted ? unlisted + " more are not on this page: fusefs volume list" : wanted.length ? "" : none);
  const deleted = restorePoints.filter((p) => p.deleted && p.volume.includes(filter)).map((p) => p.volume);
  const first = deleted.slice(0, VOLUMES_FIRST);
  note("deleted", first.length ? "Deleted, with restore restorePoints: " + first.join(", ") + " " + rest(deleted.length, first.length, "") : "");
}

function jobs(data) {
  const all = data.jobs || [], failing = all.filter((j) => j.who), others = all.filter((j) => !j.who);
  table("failing", failing.map((j) => [j.name, j.who, [j.error + " (for " + lasting(j.for_ms) + ")", "odd"]]));
  table("jobs", others.map((j) => [j.name, j.success_ms === null ? "none yet" : lasting(j.success_ms) + " ago", j.failures]));
  const own = failing.length ? others.length + " other jobs" : "No job fails on any server. " + others.length + " jobs";
  put(byId("jobs-note"), others.length ? own + " run on the leading master." : "The leading master lists no healthy job.");
}

// The page works without them, and keeps the last ones.
async function askForPoints() {
  if (performance.now() - pointsAsked < POINTS_EVERY_MS) return;
  pointsAsked = performance.now();
  const answer = await fetch("/ui/points", { signal: AbortSignal.timeout(PATIENCE_MS) }).catch(() => null);
  const fresh = answer && answer.ok && (await answer.json().catch(() => null));
  if (fresh) [restorePoints, pointsHeard] = [fresh, performance.now()];
  volumes(latest);
}

function servers(data) {
  const duty = { drained: ", being drained", leaving: ", being removed" };
  const state = (n) => {
    const done = n.duty === "drained" && !n.replicas;
    return (n.alive ? "up" : "DOWN, no heartbeat for " + lasting(n.silent_ms)) + (done ? ", drained" : duty[n.duty] || "");
  };
  const row = (n) => [
    n.addr,
    [state(n), !n.alive && "bad"],
    n.replicas,
    n.leaders,
    of(n.memory_used, n.memory),
    of(n.disk_used, n.capacity),
  ];
  table("nodes", data.nodes.map(row));
  note("nodes-note", rest(data.all.nodes, data.nodes.length, "There is no metanode yet: fusefs metanode --master ADDRESS"));
  const master = (m) => [m.addr, [(m.reachable ? "up" : "DOWN") + (m.leader ? ", leader" : ""), !m.reachable && "bad"]];
  table("masters", data.masters.map(master));
}

function mounts(data) {
  const waits = (f) => (f.subject && f.subject + ": ") + f.text + " (for " + lasting(f.for_ms) + ")";
  const calm = (m) => (m.ending ? "ending" : m.leased ? "active" : "unresponsive for " + lasting(m.silent_ms));
  const row = (m) => [m.client, m.volume, m.faults.length ? [m.faults.map(waits).join("; "), "odd"] : calm(m)];
  table("mounts", data.mounts.map(row));
  note("mounts-note", rest(data.all.mounts, data.mounts.length, "No volume is mounted."));
}

function moves(data) {
  const way = (m) => (m.from && m.to ? m.from + " → " + m.to : m.to ? "one more on " + m.to : "one fewer, that on " + m.from);
  const done = (m) => (m.expected ? of(m.received, m.expected) : "");
  const left = (m) => (m.left_s ? lasting(m.left_s * 1000) : "not known yet");
  const row = (m) => [m.volume + "/" + m.partition + ": " + way(m), m.why, m.step, done(m), left(m)];
  const removal = (r) => ["objects of " + r.name, "volume deleted", "being removed", r.removed + " of " + r.objects, ""];
  const rows = data.moves.map(row).concat(data.removals.map(removal));
  table("moves", rows);
  note("moves-note", rest(data.all.moves, rows.length, "Nothing is being rebuilt or moved."));
}

// `points`: how long ago, and the value then.
function curve(id, points, say) {
  const figure = byId(id), values = points.map((p) => p[1]);
  const most = Math.max(...values), now = values[values.length - 1];
  const place = ([ago, value]) => [600 - (600 * ago) / HOUR_MS, 99 - (most ? (97 * value) / most : 0)];
  const line = points.map((p) => place(p).map((n) => n.toFixed(1)).join(",")).join(" ");
  figure.querySelector("polyline").setAttribute("points", line);
  const text = "at most " + say(most) + ", at least " + say(Math.min(...values));
  figure.querySelector("svg").setAttribute("aria-label", say(now) + " now; " + text);
  put(figure.querySelector("output"), say(now));
  put(figure.querySelector("small"), text);
}

function hour(data) {
  const points = data.history || [], enough = points.length > 1;
  byId("curves").hidden = !enough;
  const begun = enough && points[0][0] < 0.9 * HOUR_MS;
  const since = begun ? "The charts cover the " + lasting(points[0][0]) + " since the leading master was elected." : "";
  note("hour-note", enough ? since : "The charts begin when a master has led for a minute.");
  if (!enough) return;
  const rate = points.slice(1).map((p, n) => [p[0], (p[1] * 1000) / Math.max(points[n][0] - p[0], 1)]);
  curve("operations", rate, (n) => n.toFixed(n < 10 ? 1 : 0));
  curve("used", points.map((p) => [p[0], p[2]]), bytes);
  curve("stored", points.map((p) => [p[0], p[3]]), bytes);
}

function show(data) {
  put(byId("summary"), data.summary);
  put(byId("room"), data.room);
  byId("answer").className = data.condition;
  title = (data.condition === "well" ? "" : "! ") + "fusefs: " + data.summary;
  put(byId("cluster"), "fusefs " + data.cluster);
  list("problems", data.problems.concat(rest(data.all.problems, data.problems.length, "") || []));
  list("notices", data.notices);
  latest = data;
  [volumes, servers, mounts, moves, jobs, hour].forEach((part) => part(data));
  askForPoints();
}

let title = document.title, timer;
// When the last answer came, since when the next one is waited for (0 = it is not), and why there was none.
let heard = performance.now(), asked = 0, trouble = null;

// Says for how long there was no answer, and why if a master tells.
function judge() {
  const now = performance.now(), late = asked && now - asked > LATE_MS;
  const silent = "No answer for " + lasting(now - heard) + (trouble ? ": " + trouble : "");
  const text = trouble === OVER ? OVER : trouble !== null || late ? silent : "";
  put(byId("heard"), text);
  put(byId("leave"), trouble === OVER ? "Log in again" : "Log out");
  document.body.classList.toggle("away", text !== "");
  document.title = text ? "? fusefs: no answer" : title;
}

async function ask() {
  if (asked) return;
  asked = performance.now();
  clearTimeout(timer);
  try {
    const answer = await fetch("/ui/data", { signal: AbortSignal.timeout(PATIENCE_MS) });
    const data = await answer.json();
    if (answer.ok) {
      show(data);
      heard = performance.now();
      trouble = null;
    } else {
      trouble = answer.status === 401 ? OVER : data.message;
    }
  } catch (error) {
    trouble = error.message;
  }
  asked = 0;
  judge();
  if (!document.hidden) timer = setTimeout(ask, EVERY_MS);
}

document.addEventListener("visibilitychange", () => document.hidden || ask());
byId("filter").addEventListener("input", () => volumes(latest));
byId("more").addEventListener("click", () => {
  showsAll = !showsAll;
  volumes(latest);
});
setInterval(judge, 1000);
ask();
