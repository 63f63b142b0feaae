// Live updates, filters, search, dialogs and the theme switch. Navigation uses ordinary links.

import { prepareLogs, showLogs } from "./logs.js";
import { patch } from "./patch.js";
import { loadPage, socketUrl, withKey } from "./session.js";

const RECONNECT_MS = 1000;
const SILENCE_MS = 10000; // the server sends a message every two seconds
const TYPING_MS = 120;
const LOG_TYPING_MS = 400; // each search makes all nodes read their logs
const TOAST_MS = 5000;
const WARNING_MS = 15000;
const OPEN_DRAFT = "dialog[open][data-keep]"; // a dialog gets data-keep when the user types in it
const LONG_DRAFT = "dialog[data-keep] textarea"; // also in a dialog that was closed with Escape

if (!document.getElementById("main")) await loadPage();
prepareLogs();

// Live updates

let socket = null;
let watchdog;

function setOffline(isOffline) {
  document.body.classList.toggle("is-offline", isOffline);
}

/** Show the offline notice unless a message arrives in time. */
function expectMessage(delay) {
  clearTimeout(watchdog);
  watchdog = setTimeout(setOffline, delay, true);
}

function subscribe() {
  if (socket?.readyState === WebSocket.OPEN) socket.send(location.pathname + location.search);
}

/** Replace the page with the sign-in form if the shared dashboard's session has ended, unless text would be lost. */
async function checkSession() {
  if (!document.getElementById("sign-out") || document.querySelector(`${OPEN_DRAFT}, ${LONG_DRAFT}`)) return;
  const response = await fetch("/suggestions").catch(() => setOffline(true));
  if (response?.status === 401) location.reload();
}

function connect() {
  if (socket || document.hidden) return;
  socket = new WebSocket(socketUrl("/live"));
  expectMessage(SILENCE_MS);
  socket.onopen = subscribe;
  socket.onclose = () => {
    socket = null;
    expectMessage(RECONNECT_MS / 2); // not at once: leaving the page closes the socket too
    setTimeout(connect, RECONNECT_MS);
    checkSession();
  };
  socket.onmessage = ({ data }) => {
    const message = JSON.parse(data);
    setOffline(false);
    expectMessage(SILENCE_MS);
    if (message.logs) showLogs(message.logs);
    if (message.html) {
      patch(document.getElementById("app"), message.html);
      document.title = `${message.title} · swarmpy`;
    }
  };
}

// A hidden tab costs the server nothing. One with logs stays connected, to keep its lines and scroll position.
document.addEventListener("visibilitychange", () => {
  if (document.hidden && socket && !document.getElementById("log")) {
    clearTimeout(watchdog);
    socket.onclose = null;
    socket.close();
    socket = null;
  }
  connect();
});

connect();

// Filters and search

function debounce(action, delay = TYPING_MS) {
  let timer;
  return (...values) => {
    clearTimeout(timer);
    timer = setTimeout(action, delay, ...values);
  };
}

function parameterValue({ type, value, checked }) {
  if (type === "checkbox") return checked ? "1" : "";
  return type === "datetime-local" && value ? String(new Date(value) / 1000) : value;
}

const changedFilters = new Set();

/** Write the values of filters to URL parameters or form data. */
function setFilters(parameters, inputs) {
  for (const input of inputs) {
    const value = parameterValue(input);
    if (value) parameters.set(input.dataset.parameter, value);
    else parameters.delete(input.dataset.parameter);
  }
}

const applyFilters = debounce(() => {
  const url = new URL(location);
  url.searchParams.delete("page");
  setFilters(url.searchParams, changedFilters);
  history.replaceState(null, "", url);
  subscribe();
}, document.getElementById("log") ? LOG_TYPING_MS : TYPING_MS);

// The page's links and its download get a filter only after a pause in typing, so add what has been typed since.
document.addEventListener("formdata", ({ target, formData }) => {
  if (target.id === "download") setFilters(formData, changedFilters);
});

document.addEventListener("click", (event) => {
  const link = event.target.closest(".choices a, .pager a");
  if (!link) return;
  const url = new URL(link.href);
  setFilters(url.searchParams, [...changedFilters].filter((input) => !input.closest("#log-range")));
  link.href = url;
  if (!document.querySelector("dialog[data-keep]")) return;
  // Loading the page again would discard the draft.
  event.preventDefault();
  history.replaceState(null, "", url);
  subscribe();
});

const searchBox = document.querySelector("#search input");
const suggestions = document.getElementById("suggestions");

const suggest = debounce(async () => {
  const text = searchBox.value;
  const url = `/suggestions?${new URLSearchParams({ q: text })}`;
  const response = text.trim() ? await fetch(withKey(url)).catch(() => setOffline(true)) : null;
  const html = response?.ok ? await response.text() : "";
  if (text === searchBox.value) patch(suggestions, html);
});

document.addEventListener("input", ({ target }) => {
  if (target === searchBox) {
    suggest();
  } else if (target.dataset.parameter) {
    changedFilters.add(target);
    applyFilters();
  } else if (target.closest("dialog")) {
    target.closest("dialog").dataset.keep = "";
    showForm(target.form);
  }
});

document.addEventListener("keydown", (event) => {
  const { key, target } = event;
  if (key === "/" && !target.closest("input, select, dialog")) {
    event.preventDefault();
    searchBox.select();
    searchBox.focus();
  } else if (target.closest("#search") && (key === "ArrowDown" || key === "ArrowUp")) {
    event.preventDefault();
    const stops = [searchBox, ...suggestions.querySelectorAll("a")];
    stops.at((stops.indexOf(target) + (key === "ArrowDown" ? 1 : -1)) % stops.length).focus();
  } else if (target.closest("#search") && key === "Escape") {
    target.blur();
  }
});

// Safari does not focus a clicked link, so the suggestions would close before the click arrives.
suggestions.addEventListener("mousedown", (event) => event.preventDefault());

// Actions

function shellQuote(text) {
  return /^[\w@%+=:,./-]+$/.test(text) ? text : `'${text.replaceAll("'", `'"'"'`)}'`;
}

function updateCommand(form) {
  const code = form.querySelector("[data-template]");
  if (!code) return;
  const fields = new FormData(form);
  code.textContent = code.dataset.template
    .replace(/\[([^\]{]*\{(\w+)\})\]/g, (_, part, name) => (fields.get(name) ? part : ""))
    .replace(/\{(\w+)\}/g, (text, name) => (fields.has(name) ? shellQuote(fields.get(name) || name.toUpperCase()) : text));
}

/** Show the form with the server's panel, such as a preview, or without one. A panel may rename the submit button. */
function showForm(form, panel = "") {
  const button = form.querySelector("[type=submit]");
  patch(form.querySelector(".panel"), panel);
  button.textContent = form.querySelector("[data-submit]")?.dataset.submit ?? button.dataset.label;
  form.querySelector(".form-error").textContent = "";
  updateCommand(form);
}

function toast(text, tone, duration = TOAST_MS) {
  const element = document.createElement("p");
  element.className = `toast ${tone}`;
  element.textContent = text;
  document.getElementById("toasts").append(element);
  setTimeout(() => element.remove(), duration);
}

function openDialog(dialog) {
  const form = dialog.querySelector("form");
  if (!("keep" in dialog.dataset)) form.reset(); // Escape keeps what was typed, and Cancel discards it
  showForm(form);
  dialog.showModal();
  form.querySelector(":scope > .field input")?.select();
  if ("previewed" in form.dataset) submitDialog(form, true);
}

function closeDialog(dialog) {
  delete dialog.dataset.keep;
  dialog.close();
}

async function post(form, isPreview) {
  try {
    const body = new URLSearchParams(new FormData(form));
    if (isPreview) body.set("preview", "");
    const response = await fetch(withKey(form.action), { method: "POST", body });
    if (response.status === 401) return { error: "You are signed out. Sign in again in another tab, then retry here." };
    return await response.json();
  } catch {
    return { error: "The dashboard did not respond, so the change may or may not have been made." };
  }
}

/** Fields are named after the flags that errors mention, so show their labels instead. Commands stay as they are. */
function withLabels(error, form) {
  return error.replace(/`[^`]*`|"--([a-z-]+)"|(?<!\S)--([a-z-]+)/g, (text, quoted, bare) => {
    const label = form.elements.namedItem(quoted ?? bare ?? "")?.labels?.[0];
    return label ? `“${label.firstChild.textContent.trim()}”` : text;
  });
}

async function submitDialog(form, isPreview = false) {
  const dialog = form.closest("dialog");
  const button = form.querySelector("[type=submit]");
  button.disabled = true;
  const { error, message, warnings, panel } = await post(form, isPreview);
  button.disabled = false;
  if (error && dialog.open) {
    dialog.querySelector(".form-error").textContent = withLabels(error, form);
    dialog.scrollTop = dialog.scrollHeight;
  } else if (isPreview) {
    showForm(form, panel?.trim());
  } else if (error) {
    toast(error, "bad", WARNING_MS);
  } else if (panel) {
    if (!dialog.open) dialog.showModal(); // a new token can be shown only now
    showForm(form, panel);
    if (form.querySelector(".final")) delete dialog.dataset.keep;
    // After a warning, a second press of Enter must not proceed.
    const stops = dialog.querySelectorAll(form.querySelector("[data-warning]") ? "[data-close]" : "footer .primary");
    [...stops].find((stop) => stop.checkVisibility()).focus();
    dialog.querySelector(".panel").scrollIntoView();
  } else {
    closeDialog(dialog);
    toast(message, "good");
    for (const warning of warnings) toast(warning, "warn", WARNING_MS);
  }
}

document.addEventListener("submit", (event) => {
  const form = event.target;
  if ("keyed" in form.dataset) form.action = withKey(form.action);
  if (!form.closest("dialog")) return;
  event.preventDefault();
  submitDialog(form);
});

addEventListener("beforeunload", (event) => document.querySelector(LONG_DRAFT) && event.preventDefault());

// An open dialog is not updated, so ask for the current page when it closes.
document.addEventListener("close", subscribe, true);

function switchTheme() {
  const root = document.documentElement;
  const isDark = root.dataset.theme ? root.dataset.theme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
  root.dataset.theme = isDark ? "light" : "dark";
  localStorage.setItem("theme", root.dataset.theme);
}

document.addEventListener("click", async ({ target }) => {
  const button = target.closest("button");
  if (!button) return;
  if (button.id === "theme") switchTheme();
  else if ("open" in button.dataset) openDialog(document.getElementById(button.dataset.open));
  else if ("close" in button.dataset) closeDialog(button.closest("dialog"));
  else if ("copy" in button.dataset) {
    await navigator.clipboard.writeText(button.previousElementSibling.textContent);
    toast("Copied", "good");
  }
});

// On a phone the navigation scrolls sideways.
for (const link of document.querySelectorAll(".sidebar [aria-current]")) {
  link.parentElement.scrollLeft = link.offsetLeft - innerWidth / 3;
}
