// The workbench: joins the sample, the editor and the result, and follows each edit with a trial on the server.

import { askDocument, openDialog } from "./workbench-dialogs.js";
import { Editor, listCompletions, openCall } from "./workbench-editor.js";
import { drawFault } from "./workbench-faults.js";
import { placeOf, splitPlace, withFirstMap } from "./workbench-lines.js";
import { counted, CsvTable, element, Grid, RowList, showChips } from "./workbench-parts.js";
import * as paths from "./workbench-paths.js";
import { RemedyButtons } from "./workbench-remedies.js";
import { listFiles, mayBeSchema, SchemaIntake } from "./workbench-schema.js";
import { Session } from "./workbench-session.js";
import { listTables, TableChoice, writeLookup } from "./workbench-tables.js";
import { Target } from "./workbench-target.js";
import { VariantList } from "./workbench-variants.js";

const TYPING_PAUSE_MS = 60;
const MAX_BACKGROUND_CHARS = 300_000; // a larger sample would delay the result of the chosen one
const MARK_WORDS = { other: "wanted", missing: "missing", extra: "not wanted" };
const byId = (id) => document.getElementById(id);
const setup = JSON.parse(byId("bench").dataset.setup);
const session = new Session(setup, (text) => announce("failing", text));
const view = { tried: { faults: [], notes: [] }, inputs: [], outputs: [], target: "", table: "", shown: "", isStale: false, tones: new Map() };
const editor = new Editor(byId("editor"), { complete, change: followEdit, move: followCursor });
const remedies = new RemedyButtons(editor, { announce, reveal: () => showTable("") });
const fields = new RowList(byId("fields"), { choose: insertField, point: showFieldHelp });
const result = new RowList(byId("result"), { choose: goToField, open: (row) => row.field && target.open(row.path) });
const target = new Target(byId("choice"), { editor, list: result, inputOf, warn: (text) => announce("attention", text), refresh: () => { showResult(); scheduleTrial(0); } });
const grid = new Grid(byId("grid"), (table) => changeTable(view.table, table));
const lookupName = byId("lookup").querySelector("[name=lookup]");
const lookupTable = new TableChoice(byId("lookup-table"), (name) => { lookupName.value = name; });
const offerTable = new TableChoice(byId("offer-table"));
const variants = new VariantList(byId("variants"), byId("vary"), {
  session, remedies, goTo: goToFault, show: (variant) => changeSamples(session.takeVariant(variant)),
  keep: guarded((variant) => keepRefusal(session.takeVariant(variant)).finally(scheduleTrial)),
  takeSchema: guarded(async (field) => inputIntake.take(await readFiles(field))),
});
const intake = new SchemaIntake({ suggest: askSuggestion, apply: applySuggestion, read: readFiles, takeOther: setWanted, announce, button, guarded });
const inputIntake = new SchemaIntake({
  suggest: (fields) => askSuggestion({ ...fields, is_input: true }), apply: applyShape, read: readFiles, takeOther: addSample, announce, button, guarded,
});
let outline = new paths.Outline("");

function button(text, click, style = "") {
  return element("button", { type: "button", class: `button ${style}`, click }, text);
}

function announce(tone, text, ...actions) {
  const close = button("Close", () => byId("message").replaceChildren(), "plain");
  byId("message").replaceChildren(element("div", { class: `notice ${tone}` }, element("div", {}, text), ...actions, close));
}

// A handler whose error is shown. Its button waits meanwhile.
function guarded(action) {
  let isBusy = false;
  return async (...given) => {
    if (isBusy) return;
    isBusy = true;
    byId("message").replaceChildren();
    try {
      await action(...given);
    } catch (error) {
      announce("failing", error.message);
    }
    isBusy = false;
  };
}

// Trials

const trials = { timer: 0, isRunning: false, round: 0 };

function scheduleTrial(delay = TYPING_PAUSE_MS) {
  trials.round++;
  variants.refresh();
  byId("bench").dataset.busy = "";
  clearTimeout(trials.timer);
  trials.timer = setTimeout(runTrials, delay);
}

// One request at a time: the chosen sample first, then the others for their marks.
async function runTrials() {
  if (trials.isRunning) return;
  const { round } = trials, { sample } = session;
  const slow = setTimeout(() => byId("verdict").replaceChildren(state("waiting", "working …")), 700);
  trials.isRunning = true;
  try {
    const focus = target.describeFocus(chosenOutput()?.target), tried = await session.trySample(sample, undefined, focus).finally(() => clearTimeout(slow));
    if (sample === session.sample) showTried(tried, round === trials.round, focus);
    for (const other of session.samples.filter((item) => item !== sample && item.data.length < MAX_BACKGROUND_CHARS)) {
      if (round === trials.round) view.tones.set(other.id, toneOf(await session.trySample(other), other));
    }
    showSamples();
  } catch (error) {
    showTried({ faults: [{ severity: "error", line: 0, count: 1, cases: [{ problem: error.message }] }], inputs: [], outputs: [], notes: [] }, false);
  }
  trials.isRunning = false;
  if (round === trials.round) delete byId("bench").dataset.busy;
  else runTrials();
}

function countErrors({ faults }) {
  return faults.filter((fault) => fault.severity === "error").reduce((sum, fault) => sum + fault.count, 0);
}

// An error of the text is no refusal: only the codes of messages begin with M.
function isExpectedRefusal({ faults }, sample) {
  const errors = faults.filter((fault) => fault.severity === "error");
  return Boolean(sample?.expects_refusal) && errors.length > 0 && errors.every(({ code }) => code?.startsWith("M"));
}

function toneOf(tried, sample) {
  if (isExpectedRefusal(tried, sample)) return "ok";
  if (sample?.expects_refusal && !countErrors(tried)) return "attention";
  const compared = tried.outputs.filter((output) => output.differences !== null);
  return countErrors(tried) ? "failing" : compared.some((output) => output.differences) ? "attention" : compared.length ? "ok" : "";
}

// While the text cannot be loaded, the last tree and the last result stay.
function showTried(tried, isCurrent, focus) {
  if (tried.starter && session.isUntouched && isCurrent && tried.starter !== editor.text) {
    session.work.starter = tried.starter;
    loadText(tried.starter);
  }
  const keepsLast = view.sampleId === session.sample?.id && countErrors(tried) > 0;
  if (tried.inputs.length || !keepsLast) view.inputs = tried.inputs.map((input) => ({ ...input, root: paths.linkNodes(input.root) }));
  for (const input of tried.inputs.length ? view.inputs : []) paths.markOtherChoices(outline, input);
  view.isStale = keepsLast && !tried.outputs.length;
  if (!view.isStale) view.outputs = tried.outputs;
  target.take(tried, focus);
  Object.assign(view, { tried, sampleId: session.sample?.id });
  view.tones.set(view.sampleId, toneOf(tried, session.sample));
  showSamples();
  followCursor();
  showFaults();
  showResult();
}

// The text

function loadText(text) {
  session.work.text = text;
  session.openUsedTables();
  outline = new paths.Outline(text);
  editor.load(text, outline.sections.find((section) => section.kind === "map")?.end ?? 0);
  showFiles();
  followCursor();
}

function followEdit() {
  session.work.text = editor.text;
  session.openUsedTables();
  outline = new paths.Outline(editor.text);
  noteChange();
}

function noteChange() {
  for (const { id, data } of session.samples) if (data.length >= MAX_BACKGROUND_CHARS) view.tones.delete(id);
  session.storeWork();
  showFiles();
  scheduleTrial();
}

function inputOf(top) {
  return view.inputs.find(({ maps }) => maps.includes(top)) ?? view.inputs[0];
}

// The map of the cursor, with the tree that it reads and its variables.
function placeOfCursor() {
  const section = outline.sectionAt(editor.cursor), map = section?.kind === "map" ? section.name : "";
  const input = inputOf(outline.usesOf(map)[0]?.map);
  return { section, map, input, variables: paths.variablesAt(outline, map, editor.cursor, input?.root) };
}

function complete(string) {
  const key = editor.text.slice(0, string.start - string.quote.length).match(/([\w-]*)\s*=\s*$/)?.[1], { map, variables } = placeOfCursor();
  const isInBraces = /\{[^}]*$/.test(editor.text.slice(editor.text.lastIndexOf("\n", string.start) + 1, string.start));
  if ((map && isInBraces && key === "text") || (!map && key !== "map" && string.quote[0] === '"') || (map && key === undefined && !isInBraces)) return [];
  const values = outline.lookupOption("value");
  const lookups = [...outline.lookupOption("key")].map(([name, column]) => ({ name, help: `${name}: finds ${values.get(name) ?? "a row"} by ${column ?? "its key"}` }));
  const maps = outline.sections.filter((section) => section.kind === "map" && !section.above.length).map((section) => section.name);
  const before = string.quote[0] === '"' ? string.before.replace(/\\(["\\])/g, "$1") : string.before;
  return listCompletions(before, { variables, functions: setup.functions, lookups, maps, key: isInBraces ? key : "" });
}

function followCursor() {
  const string = paths.stringAt(editor.text, editor.cursor), name = string && openCall(string.before), { map, variables } = placeOfCursor();
  const usual = string ? "Click a field of the sample, or press Ctrl+Space for paths and functions." : "Click a field of the sample to add it, or write name = 'expression'.";
  const place = !session.sample ? "Begin with a sample." : variables.has("item") ? `Here item is ${variables.get("item").help}.` : map ? usual : "from and to say where messages come from and go to; do lists the steps.";
  const help = editor.offers[editor.chosen]?.help ?? setup.functions.find((item) => item.name === name)?.help ?? place;
  byId("help-line").textContent = view.table ? `lookups/${view.table}. Cells can be pasted from a spreadsheet.` : help;
  showFields();
}

// Adds a line at the cursor, or at the end of a map, and selects its part from `first` to `last`.
function addLine(line, { at, first = line.length, last = first, isInPlace = false }) {
  const { text } = editor, start = text.lastIndexOf("\n", at - 1) + 1, end = `${text}\n`.indexOf("\n", at);
  const isBlank = !text.slice(start, end).trim(), gap = isBlank && !isInPlace && /^\n(#.*\n)*\[/.test(text.slice(end));
  const offset = isBlank ? start : end + 1;
  editor.replace(isBlank ? start : end, end, (isBlank ? "" : "\n") + line + (gap ? "\n" : ""));
  editor.select(offset + first, offset + last);
  return offset;
}

// Adds the line of a list and the map of its items. The cursor goes to that map, or to an empty `each`.
function addList(key, wish, each, at) {
  const name = outline.freeMapName(wish.replace(/ies$/, "y").replace(/(?<!s)s$/, ""));
  const line = `${key} = { each = '${each}', map = "${name}" }`, offset = addLine(line, { at });
  const { end } = outline.sections.findLast((section) => section.kind === "map" && section.name === outline.sectionAt(offset).name);
  editor.replace(end, end, `\n\n[map.${name}]`);
  editor.select(each ? editor.cursor : offset + line.indexOf("'', map") + 1);
}

// The sample

function showFields() {
  const { input, variables } = placeOfCursor(), word = byId("find").value.trim().toLowerCase(), item = variables.get("item")?.node;
  const look = [input, word, item, session.sample];
  if (view.fieldsLook?.every((part, at) => part === look[at])) return;
  view.fieldsLook = look;
  const matches = (node) => [node.key ?? node.step, node.name ?? "", ...node.values ?? []].some((text) => text.toLowerCase().includes(word));
  const list = (node, depth, isFound) => {
    const inner = (node.children ?? []).flatMap((child) => list(child, depth + 1, isFound || matches(node)));
    const parts = [["name", node.key ?? node.step], ["label", node.name], ["tag", node.count === undefined ? "" : `${node.count}×`], ["tag", node === item ? "item" : ""], ["value", node.values?.join(", ")]];
    const style = `${node.is_unused ? "is-unused" : ""} ${node === item ? "is-item" : ""}`;
    const row = { id: node.chain.map((one) => one.step).join(""), depth, isBranch: inner.length > 0, style, parts, node };
    return isFound || inner.length || matches(node) ? [row, ...inner] : [];
  };
  const roots = !input ? [] : input.root.count === undefined && input.root.children ? input.root.children : [input.root];
  fields.show(roots.flatMap((node) => list(node, 0, false)));
  const countUnused = (node) => (node.children ?? []).reduce((sum, child) => sum + countUnused(child), node.is_unused ? 1 : 0);
  const unused = input ? countUnused(input.root) : 0;
  Object.assign(byId("unused"), { hidden: !unused, textContent: `○ ${unused} unused` });
  byId("sample-title").textContent = input && input !== view.inputs[0] ? `Input of ${input.maps[0]}` : "Sample";
  byId("find").hidden = !input;
  if (item && item.step !== view.itemStep && !byId("fields").matches(":hover")) fields.scrollTo(".is-item");
  view.itemStep = item?.step;
  showFieldHelp();
}

function showFieldHelp(row) {
  const { input, variables } = placeOfCursor(), cut = input?.is_cut ? " Only the first fields are shown." : "";
  const usual = session.sample?.is_masked ? "Hidden values are replaced." : "A click inserts the path of a field.";
  const empty = session.sample && view.sampleId === session.sample.id ? "The fields are shown when the route can read the sample." : "";
  byId("field-help").textContent = row && input ? paths.pathOf(row.node, variables) : input ? usual + cut : empty;
}

function insertField(row, event) {
  showTable("");
  if (target.chosen?.isWaiting) return target.takeClicked(row.node) || fields.toggle(row);
  const { node } = row, typed = paths.stringAt(editor.text, editor.cursor), end = editor.area.selectionEnd;
  const isValue = typed && /[=[,]\s*$/.test(editor.text.slice(0, typed.start - typed.quote.length));
  const string = isValue && (end > editor.cursor || !/[\w\])"]$/.test(typed.before)) ? typed : null;
  const isList = (node.count !== undefined && node.children) || (event.shiftKey && row.isBranch);
  if (!string && !isList && !node.values) return fields.toggle(row);
  if (!string && !placeOfCursor().map) {
    const first = outline.sections.find((section) => section.kind === "map");
    if (!first) return offerFirstMap(() => insertField(row, event));
    editor.select(first.end);
  }
  const path = paths.pathOf(node, placeOfCursor().variables), start = editor.cursor;
  if (string) {
    editor.replace(start, end, paths.escapeFor(string.quote, path));
    return editor.select(editor.cursor);
  }
  const named = node.chain.filter((one) => !paths.isChoice(one)), own = named.at(-1).key.replace(/^@/, "");
  const wish = /^\d+$/.test(own) ? named.slice(1).map((one) => one.key).join("_") : own;
  const taken = new Set(outline.entriesOf(placeOfCursor().map).map((entry) => entry.names[0]));
  let name = wish;
  for (let number = 2; taken.has(name); number++) name = `${wish}${number}`;
  const key = paths.formatKey(name), at = typed ? typed.end : start;
  if (isList) addList(key, name, path, at);
  else addLine(`${key} = '${path}'`, { at, first: 0, last: key.length });
}

// `goOn` repeats what needed the map.
function offerFirstMap(goOn) {
  const route = outline.find("route", session.work.route) ?? outline.sections.find((section) => section.kind === "route");
  if (!route) return announce("attention", "The text has no route, so there is no place for a map.");
  const name = outline.freeMapName(route.name);
  const add = () => {
    editor.replace(0, editor.text.length, withFirstMap(editor.text, route.name, name));
    announce("info", `The route now has the map ${name}.`);
    goOn();
  };
  const text = `This route has no map. The button adds the map ${name} with this field, and its step. The targets then get only the fields of the map.`;
  announce("attention", text, button("Add a map", guarded(add)));
}

function showSamples() {
  const choose = (sample) => () => changeSamples(sample);
  showChips(byId("samples"), session.samples.map((sample) => (
    { text: sample.name, tone: view.tones.get(sample.id), isChosen: sample === session.sample, choose: choose(sample) })));
  byId("no-sample").hidden = Boolean(session.sample);
  byId("edit-sample").hidden = byId("add-sample").hidden = !session.sample;
}

function changeSamples(chosen) {
  session.sample = chosen;
  session.storeSamples();
  showSamples();
  scheduleTrial(0);
}

function addSample(document, old) {
  const wanted = old?.wanted ?? (view.earlyWanted ? { "": view.earlyWanted } : {}), sample = { headers: old?.headers ?? {}, ...document, wanted };
  view.earlyWanted = undefined;
  if (old?.isFromTest) session.removed.push(old.name);
  session.samples.splice(old ? session.samples.indexOf(old) : Infinity, old ? 1 : 0, sample);
  changeSamples(sample);
  const { last } = intake; // a schema that came before the first sample: the read step follows the sample
  if (session.samples.length === 1 && last?.text === editor.text) guarded(() => intake.take(last.schemas, last.part))();
}

function removeSample(sample) {
  session.removed.push(sample.name);
  session.samples.splice(session.samples.indexOf(sample), 1);
  changeSamples(session.samples[0]);
}

function chosenOutput() {
  return view.outputs.find((output) => output.target === view.target) ?? view.outputs[0];
}

// A wanted result that was given before the route had a target belongs to the first one.
function wantedKey() {
  const output = chosenOutput(), wanted = session.sample?.wanted ?? {}, isFirst = output === view.outputs[0];
  if (!output?.target) return Object.keys(wanted)[0] ?? "";
  return output.target in wanted || !isFirst ? output.target : "";
}

function setWanted(document) {
  const { sample } = session;
  if (!sample) view.earlyWanted = document;
  else if (document) sample.wanted[wantedKey()] = document;
  else delete sample.wanted[wantedKey()];
  if (sample) sample.isFromTest = false;
  showResult();
  changeSamples(sample);
}

async function editSample(old) {
  let number = 1;
  while (session.samples.some((sample) => sample.name === `sample ${number}`)) number++;
  const document = await askDocument(session, old ? old.name : "Add a sample", `sample ${number}`, old, !old);
  if (document) addSample(document, old);
  if (document === null) removeSample(old);
}

async function editWanted() {
  const document = await askDocument(session, "The wanted result", "wanted", session.sample?.wanted[wantedKey()] ?? view.earlyWanted, false);
  if (document) await intake.take([document]);
  if (document === null) setWanted();
}

async function readFiles(source) {
  return Promise.all((await listFiles(source)).map(([file, name]) => session.readDocument(file, name)));
}

// Takes the files that are chosen in the field or dropped on the pane.
function acceptFiles(input, pane, take) {
  const read = guarded(async (source) => take(await readFiles(source)));
  input.addEventListener("change", () => read(input).then(() => { input.value = ""; }));
  for (const name of ["dragover", "dragleave", "drop"]) {
    pane.addEventListener(name, (event) => {
      event.preventDefault();
      pane.classList.toggle("is-target", name === "dragover");
      if (name === "drop") read(event.dataTransfer);
    });
  }
}

// The result

function state(tone, text) {
  return element("span", { class: `state ${tone}` }, text);
}

function listResultRows(output) {
  const path = [];
  return output.rows.map(([depth, key, value, mark, wanted], at) => {
    path.splice(depth, Infinity, key);
    const name = typeof key === "number" ? `item ${key + 1}` : key;
    const parts = [["name", name], ["value", value], ["tag", output.rows[at + 1]?.[0] > depth ? "" : MARK_WORDS[mark]], ["wish", wanted]];
    return { id: JSON.stringify(path), path: [...path], depth, isBranch: output.rows[at + 1]?.[0] > depth, style: mark, parts, wanted };
  });
}

function showVerdict(output) {
  if (isExpectedRefusal(view.tried, session.sample)) return byId("verdict").replaceChildren(state("ok", "✓ refused, as its test expects"));
  const errors = countErrors(view.tried), differences = view.isStale ? null : output?.differences ?? null;
  const next = element("button", { type: "button", class: "chip attention", title: "Go to the next difference", click: showNextDifference }, counted(differences ?? 0, "difference"));
  const lacking = listsTarget() ? target.countMissing(outline) : 0;
  const missing = element("button", { type: "button", class: "chip attention", title: "Go to the next missing field", click: () => (view.shown = "Target", target.chooseMissing(outline)) }, `${lacking} missing`);
  const isValid = listsTarget() && output?.target && !errors && !lacking && differences === null;
  byId("verdict").replaceChildren(...[
    lacking > 0 && missing, isValid && state("ok", `✓ valid for ${target.tree.contract}`), errors > 0 && state("failing", counted(errors, "error")), differences > 0 && next, differences === 0 && !errors && state("ok", "✓ as wanted"),
  ].filter(Boolean));
}

function showNextDifference() {
  view.shown = "Fields";
  showResult();
  result.moveToNext((row) => row.style && !row.isBranch);
}

function listsTarget() {
  return Boolean(target.tree) && [target.tree.target, ""].includes(chosenOutput()?.target ?? "");
}

function showResult() {
  const output = chosenOutput(), wanted = session.sample?.wanted[wantedKey()] ?? view.earlyWanted;
  const views = [listsTarget() && "Target", output && "Fields", output?.text && "Text"].filter(Boolean);
  const shown = [view.shown, wanted && "Fields", ...views].find((name) => views.includes(name)), asText = shown === "Text";
  const choose = (change) => () => {
    Object.assign(view, change);
    showResult();
  };
  showChips(byId("targets"), view.outputs.length < 2 ? [] : view.outputs.map(({ target }) => ({ text: target, isChosen: target === output.target, choose: () => (choose({ target })(), scheduleTrial(0)) })));
  showChips(byId("views"), views.length < 2 ? [] : views.map((text) => ({ text, isChosen: text === shown, choose: choose({ shown: text }) })));
  target.showChoice();
  result.show(shown === "Target" ? target.listRows(outline) : shown === "Fields" ? listResultRows(output) : []);
  target.reveal();
  byId("result").classList.toggle("is-stale", view.isStale);
  Object.assign(byId("result-text"), { hidden: !asText, textContent: asText ? output.text : "" });
  colourCode(byId("result-text")); // of page.js
  showVerdict(output);
  const notes = [
    output && view.isStale && "This is the last result before the error.",
    output && !view.isStale && countErrors(view.tried) && "Incomplete: the bus would not deliver this.",
    session.sample?.expects_refusal && !countErrors(view.tried) && "A test expects a refusal of this sample, but the route takes it.",
    shown === "Target" && !target.chosen && `These are the fields of ${target.tree.contract}. Click one to choose its source.`,
    output?.count > 1 && `This is the first of ${output.count} deliveries.`, output?.is_cut && "Only the first fields are shown.", ...view.tried.notes,
  ];
  byId("notes").replaceChildren(...notes.filter(Boolean).map((text) => element("p", {}, text)));
  byId("no-wanted").hidden = Boolean(wanted) || shown === "Target";
  byId("no-wanted").classList.toggle("is-small", Boolean(shown) && !session.isUntouched);
  byId("wanted").hidden = !wanted;
  const lacksField = output?.rows.some(([, , , mark]) => mark === "missing");
  byId("wanted").firstChild.textContent = wanted ? `${wanted.name}${lacksField ? ": click a missing field" : " is the wanted result"}` : "";
  const isNext = Boolean(wanted && session.sample && session.isUntouched);
  byId("suggest").classList.toggle("primary", isNext);
  byId("save").classList.toggle("primary", !session.isUntouched);
}

function goToField(row) {
  if (row.field) return target.chooseRow(row);
  const isMissing = row.style === "missing";
  goToPath((isMissing ? result.rows.slice(result.rows.indexOf(row)).find((item) => !item.isBranch) : row).path, isMissing);
}

// A mark has no prefixes: the wanted result or the tree of the target gives them.
function goToGap(path) {
  const rows = chosenOutput() ? listResultRows(chosenOutput()) : [], row = rows.find((one) => one.style === "missing" && placeOf(one.path) === placeOf(path));
  if (row) return goToPath(rows.slice(rows.indexOf(row)).find((one) => !one.isBranch).path);
  if (!listsTarget() || !target.pathOfMark(path)) return goToPath(path);
  view.shown = "Target";
  target.seek(target.pathOfMark(path));
}

// Goes to the line of a field of the result, or adds the line of a missing one and offers its likeliest sources.
function goToPath(path, isMissing = true) {
  const output = chosenOutput(), map = output?.map || outline.uses.find((use) => !use.within)?.map;
  if (!outline.find("map", map)) return;
  if (/^@(xmlns$|\{)/.test(path.at(-1))) return announce("info", 'Give the step write namespaces = { default = "urn:…", PREFIX = "urn:…" }, or add "@xmlns" = { text = "urn:…" } to this element in the map.');
  showTable("");
  const { entry, rest, names = rest, hasItems } = paths.locateResult(outline, map, path);
  const isAttribute = isMissing && entry?.names.length === rest.length - 1 && /^@/.test(rest.at(-1));
  if (entry && !isAttribute) return editor.select(entry.valueStart + (entry.written ? 1 : 0), entry.valueStart + (entry.written ? entry.written.length - 1 : 0));
  if (!isMissing || !names.length) return;
  const rows = output ? listResultRows(output) : [], own = path.slice(0, path.length - rest.length + names.length), place = placeOf(own);
  const same = rows.find((row) => placeOf(row.path) === place && !row.isBranch);
  target.choose({
    path: own, map, isLoop: hasItems, isList: names.length < rest.length, value: same?.wanted.replace(/^"(.*)"$/, "$1"),
    order: rows.map((row) => row.path), isXml: output?.format === "xml",
    fields: rows.filter((row) => placeOf(row.path.slice(0, -1)) === place).map((row) => `${row.path.at(-1)}`),
  });
  target.write(hasItems ? { each: "" } : { value: "''" });
}

// Problems

function goToFault({ table, line }) {
  showTable(table in session.work.tables ? table : "");
  if (view.table) return grid.focus(line - 1);
  const lines = editor.text.split("\n"), start = lines.slice(0, line - 1).reduce((sum, text) => sum + text.length + 1, 0);
  editor.select(start + (lines[line - 1]?.match(/^[^#']*'[^']*(?=')/)?.[0] ?? lines[line - 1] ?? "").length);
}

async function findFaults(text) {
  return (await session.trySample(session.sample, text)).faults;
}

// The buttons that mend a fault: they add the rows that a lookup lacks, create a lookup, or edit the text.
function findRemedy(fault) {
  const rows = fault.cases.map((item) => item.row).filter(Boolean), line = (!fault.table && editor.text.split("\n")[fault.line - 1]) || "";
  if (rows.length && rows[0].table in session.work.tables) return button(rows.length > 1 ? "Add the rows" : "Add the row", () => addRows(rows));
  if (rows.length && setup.inBus) return element("a", { href: `/ui/tables/${encodeURIComponent(rows[0].table)}`, target: "_blank" }, "Open the table");
  const unknown = [...line.matchAll(/\blookup\(\s*\\?"([a-z0-9][\w-]*)\\?"/g)].find(([, name]) => !outline.find("lookup", name));
  if (fault.code === "E355" && unknown) return button(`Create ${unknown[1]}`, () => createLookup(unknown[1]));
  const mark = /^(GUESS|GAP)$/.test(fault.code) && findMark(fault);
  return element(
    "div", { class: "row" }, mark?.rule && button("Use a lookup", guarded(() => useOffer(fault))),
    mark && fault.code === "GAP" && button("Write it", () => goToGap(splitPlace(fault.place))),
    ...remedies.draw(fault.remedies, async (text) => (await findFaults(text)).filter((other) => other.line === fault.line)),
  );
}

// The comment of a GUESS or a GAP with the offer of a lookup that belongs to it. Its span includes the line of a guessed rule.
function findMark({ code, place }) {
  const { text } = editor, comment = paths.listTokens(text).find((token) => token.text.replace(/^#\s*/, "").startsWith(`${code} ${place}:`));
  if (!comment) return null;
  const start = text.lastIndexOf("\n", comment.start) + 1, before = text.slice(start, comment.start).trimEnd();
  const [offer, rule] = (!before && text.slice(comment.end).match(/^\n# if it is a code: (.*)/)) || [""], end = comment.end + offer.length;
  const next = code === "GUESS" && !before ? text.slice(end).match(/^\n[^#\n].*/)?.[0] ?? "" : "";
  return { start, end: end + next.length, rule };
}

// Puts a rule in place of a mark and its guessed rule.
function settleMark(fault, rule) {
  showTable("");
  const mark = findMark(fault);
  if (!mark) return;
  editor.replace(mark.start, mark.end, rule);
  editor.select(mark.start + rule.length);
}

async function useOffer(fault) {
  const { rule } = findMark(fault), name = rule.match(/lookup\(\\?"([\w-]+)/)?.[1], offer = session.work.offers?.[name];
  if (!offer || outline.find("lookup", name)) return settleMark(fault, rule);
  const describe = (csv) => new CsvTable(csv).rows.slice(1, 5).map(({ cells }) => cells.join(" → ")).join(", ");
  byId("offer-title").textContent = `A lookup for ${fault.place}`;
  byId("offer").querySelector("fieldset div").replaceChildren(...offer.keys.map((key, at) => element(
    "label", {}, element("input", { type: "radio", name: "key", value: at, checked: at ? undefined : "" }),
    element("code", {}, key.source), element("small", {}, describe(key.csv)),
  )));
  offerTable.show(listKnownTables(), name);
  if (await openDialog(byId("offer")) !== "use") return;
  const key = offer.keys[byId("offer").querySelector(":checked").value];
  const table = offerTable.chosen;
  if (!table && listKnownTables().some(({ file }) => file === offer.file)) throw new Error(`lookups/${offer.file} already exists. Choose it as the table, or press Suggest again.`);
  session.dropUnusedTables();
  settleMark(fault, table ? key.rule.replace(/(lookup\(\\?")[\w-]+/, `$1${table.name}`) : key.rule);
  if (table) return declareLookup(table);
  session.work.tables[offer.file] = key.csv;
  appendSection(offer.section);
}

function showFaults() {
  const isShown = ({ line, table }) => line && (!table || table in session.work.tables);
  const draw = (fault) => drawFault(fault, { tree: target.tree, link: isShown(fault) && button(`Line ${fault.line}`, () => goToFault(fault), "plain"), remedy: findRemedy(fault) });
  const { faults } = view.tried, own = faults.filter((fault) => !fault.table).reverse();
  editor.markLines(new Map(own.map((fault) => [fault.line, fault.severity === "error" ? "failing" : "attention"])));
  const forAll = remedies.drawForAll(faults, findFaults);
  byId("faults").replaceChildren(...(forAll ? [element("div", { class: "for-all" }, forAll)] : []), ...faults.map(draw));
  byId("faults").hidden = !faults.length;
}

function goToNextFault() {
  const faults = view.tried.faults.filter((fault) => fault.line && !fault.table).sort((one, other) => one.line - other.line);
  if (faults.length) goToFault(faults.find((fault) => fault.line > editor.line) ?? faults[0]);
}

// Lookups

function showFiles() {
  const { tables, draft } = session.work, { file, files, route, other_tables: used, folder_tables: inFolder } = session.opened, { hasChanges } = session;
  const others = [...new Set([...used, ...Object.keys(inFolder)])];
  const elsewhere = Object.values(session.opened.other_lookups).filter((name) => name && session.usesTable(name));
  const named = [...new Set([...outline.lookupOption("csv").values(), ...elsewhere])], shorten = (name) => name.replace(`${route}-`, "").replace(/\.csv$/, "");
  showChips(byId("files"), [
    { text: "Map", isChosen: !view.table, choose: () => showTable("") },
    ...named.filter((name) => name in tables).map((name) => ({ text: shorten(name), isChosen: name === view.table, choose: () => showTable(name) })),
    ...others.filter((name) => setup.inBus && named.includes(name)).map((name) => ({ text: shorten(name), address: `/ui/tables/${encodeURIComponent(name)}` })),
    ...files.filter((name) => name !== file).map((name) => ({ text: name, address: `?${new URLSearchParams({ route, file: name })}` })),
  ]);
  byId("save-state").textContent = hasChanges ? `${file}, not saved` : draft ? `${file}, saved as a draft` : file;
  byId("discard").hidden = !hasChanges && !draft;
}

function showTable(name) {
  view.table = name;
  byId("editor").hidden = Boolean(name);
  byId("grid").hidden = !name;
  if (name) grid.show(new CsvTable(session.work.tables[name]));
  showFiles();
  byId("files").querySelector("[aria-pressed=true]")?.scrollIntoView({ block: "nearest", inline: "nearest" });
  followCursor();
}

function changeTable(name, table) {
  session.work.tables[name] = table.toString();
  noteChange();
}

function addRows(rows) {
  const name = rows[0].table, table = new CsvTable(session.work.tables[name]), first = table.rows.length;
  const keys = [...outline.lookupOption("csv")].filter(([, file]) => file === name).map(([lookup]) => outline.lookupOption("value").get(lookup));
  const distinct = new Map(rows.map(({ cells }) => [JSON.stringify(Object.entries(cells).filter(([column]) => !keys.includes(column))), cells]));
  [...distinct.values()].forEach((cells, at) => table.columns.forEach((column, index) => table.set(first + at, index, cells[column] ?? "")));
  changeTable(name, table);
  showTable(name);
  grid.focus(first, table.columns.length - 1);
}

function appendSection(section) {
  showTable("");
  const { cursor, text } = editor;
  editor.replace(text.trimEnd().length, text.length, `\n\n${section}`);
  editor.select(cursor);
}

// The tables of the folder and of this text, and all declared lookups.
function listKnownTables() {
  const { folder_tables: inFolder, other_lookups: others } = session.opened;
  const own = Object.entries(session.work.tables).filter(([file]) => session.usesTable(file) || file in session.work.base.tables);
  const heads = Object.fromEntries([...Object.entries(inFolder).map(([file, { head }]) => [file, head]), ...own]);
  return listTables(new Map([...Object.entries(others), ...outline.lookupOption("csv")]), heads);
}

function declareLookup(table) {
  if (!table.isDeclared) appendSection(writeLookup(table));
}

// Gives a lookup its section. A file of this name is its table, with the rows and columns that it has.
function createLookup(name) {
  const file = `${name}.csv`, head = session.work.base.tables[file] ?? session.opened.folder_tables[file]?.head;
  session.dropUnusedTables();
  if (head === undefined) session.work.tables[file] ??= "code,value\n";
  declareLookup({ name, file, columns: new CsvTable(head ?? session.work.tables[file]).columns });
}

async function askLookup() {
  const dialog = byId("lookup"), form = dialog.querySelector("form"), { map } = placeOfCursor();
  const entry = outline.entriesOf(map).find(({ start, end, expression }) => expression && start <= editor.cursor && editor.cursor <= end);
  form.reset();
  lookupTable.show(listKnownTables());
  byId("wrap").hidden = !entry;
  byId("wrap").querySelector("span").textContent = entry ? `Look up ${entry.expression} in it, for ${entry.names.join(".")}` : "";
  if (await openDialog(dialog) !== "use") return;
  const table = lookupTable.chosen, name = table?.isDeclared ? table.name : lookupName.value, isWrapped = entry && form.elements.wrap.checked;
  const file = table ? table.file : `${name}.csv`;
  session.dropUnusedTables();
  showTable("");
  if (isWrapped) editor.replace(entry.valueStart, entry.valueStart + entry.written.length, paths.formatText(`lookup("${name}", ${entry.expression})`));
  if (table) declareLookup({ ...table, name });
  else createLookup(name);
  if (isWrapped) return;
  if (!(file in session.work.tables && session.usesTable(file))) return announce("info", `Use it in a field: lookup("${name}", CODE).`);
  showTable(file);
  grid.focus(1);
}

// Suggesting and saving

const OPEN_MARK = "W940";

// The lines of the editor that a new text lacks, without those that the workbench has written itself.
function listOwnLines(text) {
  const split = (one) => (one ?? "").split("\n").map((line) => line.trim());
  const kept = new Set([text, session.work.suggested, session.work.starter].flatMap(split));
  return split(editor.text).filter((line) => line && !kept.has(line) && !/^\[[^=]*\]$/.test(line));
}

// A text with each line marked that the other text lacks.
function markDifferences(text, other, tag) {
  const shared = new Set(other.split("\n").map((line) => line.trim()));
  return text.trim().split("\n").flatMap((line) => [shared.has(line.trim()) ? line : element(tag, {}, line), "\n"]);
}

async function confirmReplacing(suggested) {
  byId("message").replaceChildren();
  byId("own-text").replaceChildren(...markDifferences(editor.text, suggested, "del"));
  byId("suggested-text").replaceChildren(...markDifferences(suggested, editor.text, "ins"));
  return await openDialog(byId("replace")) === "use";
}

function listPairs() {
  const key = wantedKey(), pairs = [session.sample, ...session.samples.filter((sample) => sample !== session.sample)].filter((sample) => sample?.wanted[key]);
  return pairs.map((sample) => ({ ...sample, wanted: { [chosenOutput()?.target ?? ""]: sample.wanted[key] } }));
}

function askSuggestion(fields) {
  const pairs = listPairs();
  return session.suggest(pairs.length || !session.sample ? pairs : [{ ...session.sample, wanted: {} }], fields);
}

async function suggest() {
  if (!listPairs().length) throw new Error("A suggestion needs a sample and its wanted result. Add both first.");
  announce("info", "Comparing the samples …");
  await applySuggestion(await askSuggestion());
}

function applyShape({ text, contract }) {
  showTable("");
  editor.replace(0, editor.text.length, text);
  announce("info", `The read step now has the shape ${contract}, which is in the folder contracts.`);
}

async function applySuggestion({ text, offers, contract }) {
  const pairs = listPairs();
  const old = editor.text, lost = listOwnLines(text), { suggested, offers: oldOffers } = session.work;
  if (lost.length && !await confirmReplacing(text)) return;
  const oldLines = new Set(old.split("\n")); // a line of the person stays theirs when the suggestion has it too
  const written = text.split("\n").filter((line) => !oldLines.has(line) || suggested?.split("\n").includes(line));
  Object.assign(session.work, { offers, suggested: written.join("\n") });
  showTable("");
  editor.replace(0, old.length, text);
  editor.select(0);
  const marks = text.match(/# (GUESS|GAP) /g)?.length ?? 0;
  const undo = button("Undo", guarded(() => {
    Object.assign(session.work, { suggested, offers: oldOffers });
    editor.replace(0, editor.text.length, old);
  }));
  const replaced = lost.length ? `, in place of ${counted(lost.length, "line")} of yours` : "";
  const steps = text.includes("# the suggested maps need") ? " The route does not use the maps yet: copy the steps from the comment above its do." : "";
  if (contract) return announce("info", `The target now accepts ${contract}, which is in the folder contracts. ${counted(marks, "field")} to settle: see the list below the map.`, undo);
  announce("info", `Suggested from ${counted(pairs.length, "pair")} of samples${replaced}. ${marks ? `${counted(marks, "field")} could not be proved: see the list below the map.` : "The samples prove each field."}${steps}`, undo);
}

// The sentences about the tests that fail with the saved text. The server has not run those that `kept` samples become.
function describeTests({ failing, problem, lacks_secrets: lacksSecrets }, kept) {
  const unmet = kept.filter((sample) => view.tones.get(sample.id) === "attention" && !sample.expects_refusal);
  return [
    problem !== undefined && ` The tests of the route cannot be run: ${problem}.`,
    failing.length > 0 && ` ${counted(failing.length, "test")} of the route ${lacksSecrets ? "may" : "will"} fail with this change: ${failing.join(", ")}.`,
    lacksSecrets && " The workbench has no secrets, so it cannot tell.",
    ...unmet.map(({ name }) => ` The test of ${name} fails until the result is as wanted.`),
  ].filter(Boolean).join("");
}

// The server counts the lines of the whole file. The trial has the same fault at its line of the editor.
async function describeUnsaved(error) {
  const faults = error.code ? await findFaults(editor.text).catch(() => []) : [];
  const isMark = error.code === OPEN_MARK, codes = isMark ? ["GUESS", "GAP"] : [error.code];
  const fault = faults.find(({ code, line, table }) => codes.includes(code) && line && !table);
  if (!fault) return new Error(`Not saved: ${error.message}`);
  goToFault(fault);
  const { problem } = fault.cases[0];
  const text = isMark ? `${fault.place} is still a ${fault.code.toLowerCase()} (${problem}). Settle it in the list below the map.` : problem;
  return new Error(`Not saved. Line ${fault.line}: ${text}`);
}

async function save(test) {
  const kept = session.samples.filter((sample) => sample.isKept || sample === test);
  const saved = await session.save(kept).catch(async (error) => {
    throw await describeUnsaved(error);
  });
  const warning = describeTests(saved.tests, kept), tone = warning ? "attention" : "ok";
  const count = (pattern, noun) => ((found) => found && counted(found, noun))(saved.files.filter((name) => pattern.test(name)).length);
  const files = new Intl.ListFormat("en").format([saved.files[0], count(/^lookups\//, "lookup"), count(/^tests\/.*\.toml$/, "test")].filter(Boolean));
  showFiles();
  if (saved.draft) {
    const link = element("a", { class: "button primary", href: `/ui/drafts/${saved.draft}/plan` }, "Show the plan");
    return announce(tone, `The draft has ${files}. Nothing changes until it is applied.${warning}`, link);
  }
  history.replaceState(null, "", `?${new URLSearchParams({ route: saved.route, file: session.opened.file })}`);
  announce(tone, `Saved ${files}.${warning} Next: ${test || warning ? "esb test, then " : ""}esb run, or esb apply for a running bus.`);
}

function confirmRealData(samples) {
  const warning = "This test has the data of a real message; for a row of a file, that of the whole file. It is written to tests/ without encryption, and no erasure removes it. Keep it?";
  return !samples.some((sample) => sample.message) || confirm(warning);
}

async function keepRefusal(sample) {
  if (!confirmRealData(session.samples)) return; // a variant may come from any of them
  await save(sample);
  sample.expects_refusal = true;
}

async function keepAsTest() {
  if (!session.sample) throw new Error("A test needs a sample. Add one first.");
  if (confirmRealData([session.sample])) await save(session.sample);
}

async function discard() {
  if (!confirm(`Discard your changes of the text and its lookups${session.work.draft ? ", and their draft" : ""}? The samples stay.`)) return;
  await session.discard();
  location.reload();
}

// Start

function pressKey(event) {
  const pane = event.altKey && { Digit1: "#fields:not([hidden]), #sample-file", Digit2: "#map-pane :is(textarea, input)", Digit3: "#result-pane [tabindex]" }[event.code];
  if (pane) [...document.querySelectorAll(pane)].find((node) => node.checkVisibility())?.focus();
  else if (event.key === "F8") goToNextFault();
  else if (event.key === "s" && (event.ctrlKey || event.metaKey)) byId("save").click();
  else return;
  event.preventDefault();
}

async function takeLinkedMessage() {
  const address = new URL(location), message = address.searchParams.get("message");
  if (!message) return;
  address.searchParams.delete("message");
  history.replaceState(null, "", address);
  const known = session.samples.find((sample) => sample.message === message);
  if (known) session.sample = known;
  else addSample(await session.takeMessage(message));
}

const actions = {
  "add-sample": () => editSample(), "paste-sample": () => editSample(), "edit-sample": () => editSample(session.sample),
  "paste-wanted": editWanted, "edit-wanted": editWanted, "new-lookup": askLookup, suggest, save: () => save(), keep: keepAsTest, discard,
};
const fits = await session.restore();
for (const [id, action] of Object.entries(actions)) byId(id).addEventListener("click", guarded(action));
acceptFiles(byId("sample-file"), byId("sample-pane"), (documents) => (documents.some(mayBeSchema) ? inputIntake.take(documents) : documents.forEach((document) => addSample(document))));
acceptFiles(byId("wanted-file"), byId("result-pane"), (documents) => intake.take(documents));
lookupName.addEventListener("input", () => lookupTable.follow(lookupName.value));
byId("find").addEventListener("input", showFields);
byId("find").addEventListener("keydown", (event) => event.key === "ArrowDown" && (event.preventDefault(), fields.moveToNext((row) => !row.isBranch)));
document.addEventListener("keydown", pressKey);
loadText(session.work.text);
if (!fits) announce("attention", `${session.opened.file} has changed on disk in these sections, so your text cannot be saved. Copy what you need, then discard your changes.`);
await takeLinkedMessage().catch((error) => announce("failing", error.message));
showSamples();
scheduleTrial(0);
byId("bench").dataset.ready = "";
