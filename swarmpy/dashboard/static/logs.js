// The log viewer. Lines are inserted as text, in time order. Times are those of the browser's time zone.

const MAX_LINES = 5000;
const MAX_NOTICES = 5;
const SAME_TIME_S = 0.001;
const COLORS = 6;
const clock = new Intl.DateTimeFormat(undefined, {
  month: "short",
  day: "2-digit",
  hour: "2-digit",
  minute: "2-digit",
  second: "2-digit",
  hourCycle: "h23",
});
const times = new WeakMap();
const notices = new Set();
let pending = [];
let scrolledTo = 0;
let sourceWidth = 0;

function parameter(name) {
  return new URLSearchParams(location.search).get(name);
}

/** Show a message of the server's log stream. `complete` comes after the last stored line. */
export function showLogs({ lines = [], notices: added = [], clear, complete, older, later, failed }) {
  const log = document.getElementById("log");
  if (!log) return;
  if (clear) reset(log);
  for (const notice of added) notices.add(notice);
  if (clear || added.length) showNotices();
  pending = pending.concat(lines).slice(-MAX_LINES);
  if (failed) log.dataset.empty = "";
  if (complete) showStoredLines(log, older, later);
  else requestAnimationFrame(draw);
}

function reset(log) {
  log.replaceChildren();
  log.dataset.empty = "Searching…";
  for (const link of document.querySelectorAll(".log-older")) link.hidden = true;
  document.getElementById("follow").checked = true;
  notices.clear();
  sourceWidth = 0;
  pending = [];
}

function showNotices() {
  const shown = [...notices].slice(-MAX_NOTICES);
  if (notices.size > MAX_NOTICES) shown.push(`and ${notices.size - MAX_NOTICES} earlier warnings`);
  document.getElementById("log-notices").replaceChildren(...shown.map((text) => element("p", "log-notice", text)));
}

function showStoredLines(log, hasOlder, hasLater) {
  draw();
  log.dataset.empty = parameter("until") || parameter("requests") ? "No lines match in this time range." : "No lines yet. New ones appear as they are written.";
  if (hasOlder) linkToOlder(times.get(log.firstChild), times.get(log.lastChild));
  if (hasLater) linkToLater(times.get(log.lastChild));
  markMoment(log, Number(parameter("at")));
}

/** Link to the lines before the first. Ranges overlap, as lines can share a time, unless that would show the same. */
function linkToOlder(first, last) {
  const isOneBurst = last - first < SAME_TIME_S;
  const url = new URL(location);
  url.searchParams.delete("at");
  url.searchParams.set("until", first + (isOneBurst ? -SAME_TIME_S : SAME_TIME_S));
  const textContent = isOneBurst
    ? "More lines were written at this instant, and only the download has them. Show the lines before it"
    : parameter("at") ? "Show earlier lines" : "These are only the last lines. Show earlier ones";
  Object.assign(document.getElementById("log-older"), { href: url, textContent, hidden: false });
}

function linkToLater(last) {
  const url = new URL(location);
  url.searchParams.set("at", last + SAME_TIME_S);
  Object.assign(document.getElementById("log-later"), { href: url, hidden: false });
}

/** Mark the line that a search result links to, or else the moment between two lines, and scroll to it. */
function markMoment(log, at) {
  if (!at || !log.firstChild) return;
  const rows = [...log.children];
  const written = rows.filter((row) => times.get(row) === at);
  const line = written.find((row) => row.querySelector(".found")) ?? written[0];
  const earlier = rows.findLast((row) => times.get(row) < at);
  const marked = line ?? earlier ?? log.firstChild;
  marked.classList.add(line ? "at-moment" : earlier ? "before-moment" : "after-moment");
  document.getElementById("follow").checked = false;
  log.scrollTop = marked.offsetTop - log.clientHeight / 2;
}

function draw() {
  const log = document.getElementById("log");
  const follow = document.getElementById("follow");
  if (!log || !pending.length) return;
  // While the user reads, old lines are not dropped to make room; the new ones wait.
  if (!follow.checked && log.childElementCount >= MAX_LINES) return;
  sourceWidth = Math.max(sourceWidth, ...pending.map((line) => line.source.length));
  log.style.setProperty("--source-width", `${sourceWidth}ch`);
  let before = log.lastElementChild;
  for (const line of pending.sort((a, b) => a.at - b.at).reverse()) {
    while (before && times.get(before) > line.at) before = before.previousElementSibling;
    log.insertBefore(lineElement(line), before ? before.nextSibling : log.firstChild);
  }
  pending = [];
  if (!follow.checked) return;
  for (let extra = log.childElementCount - MAX_LINES; extra > 0; extra--) log.firstChild.remove();
  log.scrollTop = log.scrollHeight;
}

function element(tag, className, ...children) {
  const created = document.createElement(tag);
  created.className = className;
  created.append(...children);
  return created;
}

function lineElement(line) {
  const color = [...line.source].reduce((sum, letter) => sum + letter.codePointAt(0), 0) % COLORS;
  const source = element("span", `source color-${color}`, line.source);
  source.title = line.origin;
  const spans = line.spans.map(([text, classes]) => (classes ? element("span", classes, text) : text));
  const time = element("time", "", clock.format(line.at * 1000));
  const row = element("div", line.stderr ? "stderr" : "", time, source, element("span", "", ...spans));
  if (line.context) {
    const title = "Show this task's lines before and after this one";
    source.after(Object.assign(element("a", "context", "Context"), { href: line.context, title }));
  }
  times.set(row, line.at);
  return row;
}

// Scrolling up stops following, and scrolling to the end resumes it.
document.addEventListener(
  "scroll",
  ({ target }) => {
    if (target.id !== "log") return;
    const isAtEnd = target.scrollHeight - target.scrollTop - target.clientHeight < 8;
    if (isAtEnd || target.scrollTop < scrolledTo) document.getElementById("follow").checked = isAtEnd;
    scrolledTo = target.scrollTop;
    requestAnimationFrame(draw);
  },
  true,
);

function followToEnd() {
  const log = document.getElementById("log");
  if (!document.getElementById("follow")?.checked) return;
  draw();
  log.scrollTop = log.scrollHeight;
}

document.addEventListener("change", ({ target }) => target.id === "follow" && followToEnd());

/** Set up the controls of a log page, once it has loaded. */
export function prepareLogs() {
  const log = document.getElementById("log");
  if (!log) return;
  // A notice, or a phone that is turned, changes how many lines fit.
  new ResizeObserver(followToEnd).observe(log);
  document.getElementById("log-zone").textContent = clock.resolvedOptions().timeZone;
  // URLs have Unix times, so that they mean the same in every time zone.
  for (const input of document.querySelectorAll("#log-range input")) {
    const at = new Date(Math.floor(Number(parameter(input.dataset.parameter))) * 1000);
    if (at > 0) input.valueAsNumber = at - at.getTimezoneOffset() * 60000;
  }
}
