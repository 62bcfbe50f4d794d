// Adds to pages that work without it: live updates, keys, the colour scheme, and commands that follow their form.
"use strict";

const root = document.documentElement;
const STALE_AFTER_MS = 30000; // the server sends an event at least every 10 seconds
const RECONNECT_MS = 3000;

// Settings of this browser

function stored(name, value) {
  try {
    if (value) localStorage.setItem(`esb-${name}`, value);
    return localStorage.getItem(`esb-${name}`);
  } catch {
    return value; // the browser allows no storage
  }
}

function switchTheme() {
  const isDark = (root.dataset.theme || (matchMedia("(prefers-color-scheme: dark)").matches && "dark")) === "dark";
  root.dataset.theme = stored("theme", isDark ? "light" : "dark");
}

// Over plain HTTP a browser ignores the header Clear-Site-Data.
document.addEventListener("submit", ({ target }) => {
  if (target.matches('[action="/logout"]')) indexedDB.deleteDatabase("esb-workbench");
});

// A form can have several buttons. A page that offers it again names the one that was pressed.
document.addEventListener("submit", ({ target, submitter }) => {
  const field = target.querySelector("input[name=origin]");
  if (!field || !submitter) return;
  const origin = new URLSearchParams(field.value);
  origin.set("label", submitter.textContent.trim());
  field.value = origin;
});

// A typed correction: the buttons that send post the form in which it was typed, and leaving without it asks first.

const corrected = new Set();

document.addEventListener("input", ({ target: { form, name } }) => {
  if (!form?.matches("#fix-row, #fix-text") || name === "reason") return;
  corrected.add(form);
  for (const button of document.querySelectorAll('button[form^="fix-"]')) button.setAttribute("form", form.id);
});
document.addEventListener("submit", ({ target }) => {
  const typed = [...corrected].at(-1);
  if (typed && target.matches('[action$="/send-anyway"]')) takeCorrection(target, typed);
  corrected.delete(target);
});
addEventListener("beforeunload", (event) => corrected.size && event.preventDefault());

function takeCorrection(form, typed) {
  for (const [name, value] of [...new FormData(typed), ["anyway", "1"]]) {
    form.append(Object.assign(document.createElement("input"), { type: "hidden", name, value }));
  }
  form.action = typed.action;
  corrected.delete(typed);
}

// A browser does not scroll to a selection, and lines may wrap. So a copy with the text before it gives the height.
function scrollToWrongValue() {
  const field = document.querySelector("[data-wrong-value] #fix-text textarea");
  if (!field?.offsetWidth) return;
  const [start, end] = field.closest("[data-wrong-value]").dataset.wrongValue.split(" ").map(Number);
  const copy = Object.assign(document.createElement("textarea"), { value: field.value.slice(0, end), rows: 1 });
  Object.assign(copy.style, { position: "absolute", visibility: "hidden", width: `${field.offsetWidth}px` });
  field.after(copy);
  field.setSelectionRange(start, end);
  field.scrollTop = copy.scrollHeight - field.clientHeight / 2;
  copy.remove();
}

function selectWrongValue() {
  const cell = document.querySelector("#fix [aria-invalid]");
  const field = cell ?? document.querySelector("#fix :is(input:not([type=hidden]), textarea)");
  field?.focus();
  cell?.select();
  scrollToWrongValue();
}

addEventListener("load", () => (location.hash === "#fix" ? selectWrongValue() : scrollToWrongValue()));
document.addEventListener("click", (event) => {
  if (!event.target.closest('a[href="#fix"]')) return;
  event.preventDefault();
  selectWrongValue();
});

// Commands

function quoteWord(word) {
  return /^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", `'"'"'`)}'`;
}

// A command takes a time without an offset as UTC, a form as a time of the bus's zone.
function offsetOf(field) {
  if (!field.dataset.zone) return "";
  const format = new Intl.DateTimeFormat("en", { timeZone: field.dataset.zone, timeZoneName: "longOffset" });
  const offsetAt = (time) => format.format(time).split("GMT")[1] || "Z";
  return offsetAt(new Date(field.value + offsetAt(new Date(`${field.value}Z`))));
}

// Puts the values of the fields with `data-flag` into the command of their form.
function fillCommand(form) {
  const code = form.querySelector(".command code");
  if (!code) return;
  code.dataset.plain ??= code.textContent;
  const words = code.dataset.plain.match(/(?:'[^']*'|"[^"]*"|[^\s'"])+/g) ?? [];
  for (const field of form.querySelectorAll("[data-flag]")) {
    const at = words.indexOf(field.dataset.flag);
    if (field.type === "checkbox") {
      if (field.checked && at < 0) words.push(field.dataset.flag);
      if (!field.checked && at >= 0) words.splice(at, 1);
    } else if (field.value) {
      words.splice(at < 0 ? words.length : at, 2, field.dataset.flag, quoteWord(field.value + offsetOf(field)));
    }
  }
  code.textContent = words.join(" ");
}

function fillCommands() {
  for (const form of document.querySelectorAll("form:has([data-flag])")) fillCommand(form);
}

async function copyCommand(button) {
  const code = button.parentElement.querySelector("code");
  getSelection().selectAllChildren(code); // without TLS the browser may refuse the clipboard
  await navigator.clipboard?.writeText(code.textContent).then(() => button.classList.add("ok"), () => {});
  setTimeout(() => button.classList.remove("ok"), 1500);
}

// Colours for XML and JSON. The pieces become text nodes, so that the text stays as it is and is never markup.

const MAX_COLOURED_CHARS = 100000;
const JSON_PIECE = /(?<key>"(?:[^"\\\n]|\\.)*"(?=\s*:))|(?<string>"(?:[^"\\\n]|\\.)*"?)|(?<number>-?\b\d[\d.eE+-]*|\b(?:true|false|null)\b)/g;
const XML_PIECE = /(?<comment><!--.*?(?:-->|$)|<\?.*?(?:\?>|$))|<!\[CDATA\[.*?(?:\]\]>|$)|(?<tag><[^<>]*>?)/gs;
const TAG_PIECE = /(?<key>^<[^\s>]*|\/?>$)|(?<string>"[^"]*"?|'[^']*'?)|(?<number>[^\s="'/>]+)/g;

function appendColoured(parent, text, pattern) {
  let done = 0;
  for (const { 0: piece, index, groups } of text.matchAll(pattern)) {
    const kind = Object.keys(groups).find((name) => groups[name]);
    if (!kind) continue;
    parent.append(text.slice(done, index));
    if (kind === "tag") appendColoured(parent, piece, TAG_PIECE);
    else parent.append(Object.assign(document.createElement("span"), { className: `syntax-${kind}`, textContent: piece }));
    done = index + piece.length;
  }
  parent.append(text.slice(done));
}

function colourCode(code) {
  const text = code.textContent;
  const pattern = { "<": XML_PIECE, "{": JSON_PIECE, "[": JSON_PIECE }[text.trimStart()[0]];
  if (!pattern || text.length > MAX_COLOURED_CHARS) return;
  code.replaceChildren();
  appendColoured(code, text, pattern);
}

// Patching: elements stay in place, and with them focus, selection, scrolling and typed text.

function patchAttributes(old, fresh) {
  const isOwn = (name) => name === "open" && old.localName === "details";
  for (const name of old.getAttributeNames()) {
    if (!fresh.hasAttribute(name) && !isOwn(name)) old.removeAttribute(name);
  }
  for (const { name, value } of fresh.attributes) {
    if (old.getAttribute(name) !== value && !isOwn(name)) old.setAttribute(name, value);
  }
}

function idOf(node) {
  return node.getAttribute?.("id") ?? ""; // `node.id` of a form is its field of that name
}

// Nodes without an id are paired in their order with those of the same kind.
function kindOf(node) {
  if (node.nodeType !== Node.ELEMENT_NODE) return "text";
  return idOf(node) ? `#${idOf(node)}` : `${node.tagName} ${node.getAttribute("action")} ${node.getAttribute("name")}`;
}

function patch(old, fresh) {
  if (old.isEqualNode(fresh)) return;
  if (old.nodeType !== Node.ELEMENT_NODE) {
    old.nodeValue = fresh.nodeValue;
    return;
  }
  patchAttributes(old, fresh);
  const unused = Map.groupBy(old.childNodes, kindOf);
  const children = [...fresh.childNodes].map((child) => {
    const match = unused.get(kindOf(child))?.shift();
    if (match) patch(match, child);
    return match ?? child;
  });
  for (const node of [...unused.values()].flat()) node.remove();
  const held = children.find((child) => child.contains(document.activeElement));
  let next = old.firstChild;
  for (const child of children) {
    if (child === next || child === held) next = child.nextSibling; // the others move around the focus
    else old.insertBefore(child, next);
  }
}

// The tabs of a person get the same update, so it has no token for its forms. Each tab keeps its own.
let formToken;

function patchPage(html) {
  const fresh = new DOMParser().parseFromString(html, "text/html");
  formToken ??= document.querySelector("input[name=once]")?.value ?? crypto.getRandomValues(new Uint32Array(3)).join("-");
  for (const field of fresh.querySelectorAll("input[name=once]")) field.value = formToken;
  document.title = fresh.title;
  for (const region of document.querySelectorAll("[data-live]")) {
    const update = fresh.getElementById(idOf(region));
    if (update) patch(region, update);
  }
  fillCommands();
}

// The stream of a live page

class Stream {
  constructor(button, banner) {
    Object.assign(this, { button, banner, loaded: new Date(), updated: new Date(), isPaused: false });
    button.addEventListener("click", () => {
      this.isPaused = !this.isPaused;
      this.restart();
    });
    // A browser has six connections to a server for all its tabs.
    document.addEventListener("visibilitychange", () => this.restart());
    addEventListener("pagehide", () => this.stop());
    addEventListener("pageshow", () => this.restart());
    addEventListener("offline", () => this.lose("The network is down."));
  }

  stop() {
    this.source?.close();
    clearTimeout(this.timer);
  }

  restart() {
    this.stop();
    if (this.isPaused) return this.show("paused", "Updates are paused.");
    if (document.hidden) return;
    if (this.button.dataset.state !== "stale") this.show("connecting");
    this.source = new EventSource(location.pathname + location.search);
    const on = (name, handle) => this.source.addEventListener(name, (event) => {
      this.watch();
      handle(JSON.parse(event.data));
    });
    on("page", (html) => {
      patchPage(html);
      this.confirm();
    });
    on("same", () => this.confirm());
    on("stale", (reason) => this.show("stale", `The bus gives no figures: ${reason}.`));
    on("ended", (reason) => {
      this.stop();
      this.show("stale", reason);
    });
    this.source.onopen = () => Date.now() - this.updated < RECONNECT_MS && this.show("live");
    this.source.onerror = () => {
      const isRefused = this.source.readyState === EventSource.CLOSED;
      this.lose(isRefused ? "The bus refuses updates; you may have to sign in again." : "The bus does not answer.");
    };
    this.watch();
  }

  watch() {
    clearTimeout(this.timer);
    this.timer = setTimeout(() => this.lose("The bus does not answer."), STALE_AFTER_MS);
  }

  lose(reason) {
    if (this.isPaused) return;
    this.stop();
    this.show("stale", reason);
    this.timer = setTimeout(() => this.restart(), RECONNECT_MS);
  }

  confirm() {
    this.updated = new Date();
    this.show("live");
  }

  // By the clock and the zone of the bus, like every time on the page. Swedish has the format of ISO 8601.
  formatUpdated() {
    const { zone, zoneName, now } = this.banner.dataset;
    const time = new Date(now * 1000 + (this.updated - this.loaded));
    return `${time.toLocaleString("sv", { timeZone: zone })} ${zoneName}`;
  }

  show(state, reason = "") {
    const word = { connecting: "Connecting", live: "Live", paused: "Paused", stale: "Out of date" }[state];
    const text = reason && `${reason} This page shows the state of ${this.formatUpdated()}.`;
    const note = this.banner.querySelector("span");
    this.button.dataset.state = root.dataset.freshness = state;
    this.button.querySelector("span").textContent = word;
    this.button.title = this.isPaused ? "Resume the updates" : "Pause the updates";
    this.banner.hidden = !text;
    if (note.textContent !== text) note.textContent = text;
  }
}

// Keys

function moveInTable(event) {
  const row = event.target.matches("tbody a") && event.target.closest("tr");
  const link = row && (event.key === "ArrowDown" ? row.nextElementSibling : row.previousElementSibling)?.querySelector("a");
  if (!link) return;
  event.preventDefault();
  link.focus();
}

document.addEventListener("keydown", (event) => {
  const search = document.getElementById("search");
  if (search && event.key === "k" && (event.ctrlKey || event.metaKey)) {
    event.preventDefault();
    search.focus();
    search.select();
  } else if (event.key === "ArrowDown" || event.key === "ArrowUp") {
    moveInTable(event);
  }
});

document.addEventListener("click", (event) => {
  const copy = event.target.closest("[data-copy]");
  if (copy) copyCommand(copy);
  if (event.target.closest("[data-theme-switch]")) switchTheme();
});

document.addEventListener("input", (event) => {
  if (event.target.matches("[data-flag]")) fillCommand(event.target.form);
  if (event.target.id === "show-commands") stored("commands", event.target.checked ? "shown" : "hidden");
});

document.addEventListener("DOMContentLoaded", () => {
  fillCommands();
  document.querySelectorAll("pre.code[data-verbatim]:not(:has(*))").forEach(colourCode);
  const commands = document.querySelector("#show-commands:enabled");
  if (commands) commands.checked = stored("commands") === "shown";
  const button = document.getElementById("freshness");
  if (button) new Stream(button, document.getElementById("stale"));
});

root.dataset.script = "";
if (stored("theme")) root.dataset.theme = stored("theme");
