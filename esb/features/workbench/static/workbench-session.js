// The work on one route: its text, tables and samples, their storage in the browser, and the requests to the server.

import { Shelf } from "./workbench-parts.js";

function randomId() {
  return crypto.getRandomValues(new Uint32Array(4)).join("-");
}

// The lines of a text with its sections in one order, since the server may give them in another. Within a section the
// order stays: it is that of cases, steps and columns. A comment goes with the line below it.
function sortSections(text) {
  let key = "";
  const lines = text.match(/(?:^[ \t]*#.*\n+)*^.*\S.*/gm) ?? [];
  const keyed = lines.map((line) => [key = line.match(/^\s*\[+\s*([\w-]+(?:\.[\w-]+)?)[^=\n]*$/m)?.[1] ?? key, line.trim().replace(/\s*\n\s*/g, "\n")]);
  return keyed.sort(([one], [other]) => (one > other) - (one < other)).map(([, line]) => line).join("\n");
}

function sameLines(one, other) {
  return sortSections(one) === sortSections(other);
}

// The text of a document; null when it is not UTF-8.
export function decodeText(data) {
  try {
    const text = new TextDecoder("utf-8", { fatal: true }).decode(Uint8Array.from(atob(data), (letter) => letter.charCodeAt(0)));
    return text.includes("\0") ? null : text;
  } catch {
    return null;
  }
}

// `base` is the state on disk, and `saved` that of the last save, which in a bus is a draft.
export class Session {
  constructor({ work, csrf, owner }, complain) {
    Object.assign(this, { opened: work, csrf, complain, samples: [], sent: new Set() });
    this.shelf = new Shelf([...owner, work.route, work.file]);
    this.reset();
  }

  reset() {
    const { route, sections, text, tables, versions } = this.opened;
    this.work = { route, sections, text, versions, tables: { ...tables }, base: { text, tables }, saved: { text, tables }, starter: text ? null : "" };
  }

  // Takes over the work of the last visit. Returns false when it is an edit of a text that has changed on disk since.
  async restore() {
    const [work, samples] = await Promise.all([this.shelf.read("work"), this.shelf.read("samples")]);
    await this.#restoreSamples(samples ?? { list: [], removed: [] });
    if (!work) return true;
    if (work.draft && !this.opened.drafts.includes(work.draft)) {
      // The draft was applied or discarded. Its text must not return, as it would after a rollback.
      if (work.text === work.saved.text && !Object.keys(this.#listChanged(work.tables, work.saved.tables)).length) return true;
      Object.assign(work, { draft: undefined, revision: undefined, saved: work.base });
    }
    const { text, tables, versions, sections, file } = this.opened, changed = this.#listChanged(work.tables, work.base.tables);
    const isOnDisk = (name) => tables[name] === changed[name] || (!(name in tables) && this.opened.other_tables.includes(name));
    const isUnchanged = work.text === work.base.text || work.text === work.starter || sameLines(work.text, text);
    if (isUnchanged && Object.keys(changed).every(isOnDisk) && !(work.draft && work.versions[file] === versions[file])) return true;
    this.work = { ...work, tables: { ...tables, ...changed }, base: { text: work.base.text, tables } };
    const own = Object.fromEntries(Object.keys(changed).map((name) => [name, work.versions[name]]).filter(([, version]) => version));
    const isSameFile = work.versions[file] === versions[file], fits = isSameFile || sameLines(work.base.text, text);
    this.work.versions = { ...versions, ...own, ...(fits ? {} : { [file]: work.versions[file] }) };
    if (fits && !isSameFile) this.work.sections = sections;
    return fits;
  }

  // A stored message is kept by its id only, so that the rights and the masks of today hold for it.
  async #restoreSamples({ list, chosen, removed }) {
    this.removed = removed;
    for (const sample of list) {
      const taken = sample.message && await this.takeMessage(sample.message).catch((error) => this.complain(`${sample.name}: ${error.message}`));
      if (taken || !sample.message) this.samples.push({ ...sample, ...taken, wanted: sample.wanted, expects_refusal: false });
    }
    for (const test of this.opened.samples) {
      const same = this.samples.find((sample) => sample.data === test.data);
      const wanted = Object.fromEntries(Object.entries(test.wanted).map(([target, document]) => [target, { ...document, id: randomId() }]));
      if (same) Object.assign(same, { isKept: false, expects_refusal: test.expects_refusal });
      else if (!removed.includes(test.name)) this.samples.push({ ...test, wanted, id: randomId(), isFromTest: true });
    }
    this.sample = this.samples[chosen] ?? this.samples[0];
  }

  #listChanged(tables, base) {
    return Object.fromEntries(Object.entries(tables).filter(([name, text]) => text !== base[name]));
  }

  // Whether the text names this table, itself or by a lookup that is declared elsewhere.
  usesTable(file) {
    const lookups = Object.entries(this.opened.other_lookups).filter(([, own]) => own === file).map(([name]) => name);
    const text = this.work.text.replace(/^\s*#.*/gm, "").replace(/\\?["']/g, '"');
    return [file, ...lookups].some((name) => text.includes(`"${name}"`));
  }

  // The changed tables. One that the text no longer names is neither tried nor saved, but an undo brings it back.
  #listEdits(base) {
    const edits = Object.entries(this.#listChanged(this.work.tables, base));
    return Object.fromEntries(edits.filter(([file]) => this.usesTable(file)));
  }

  // Opens the tables of the folder that the text has begun to name.
  openUsedTables() {
    const { work } = this;
    for (const [file, { text, version }] of Object.entries(this.opened.folder_tables)) {
      if (text === undefined || file in work.base.tables || !this.usesTable(file)) continue;
      work.tables[file] ??= text;
      work.versions = { [file]: version, ...work.versions };
      for (const state of ["base", "saved"]) work[state] = { ...work[state], tables: { [file]: text, ...work[state].tables } };
    }
  }

  // Forgets the edits of the tables that the text no longer names.
  dropUnusedTables() {
    const { tables, base } = this.work;
    this.work.tables = { ...base.tables, ...Object.fromEntries(Object.entries(tables).filter(([file]) => this.usesTable(file))) };
  }

  get isUntouched() {
    return this.work.text === this.work.starter;
  }

  get hasChanges() {
    const { text, saved } = this.work;
    return (text !== saved.text && !this.isUntouched) || Object.keys(this.#listEdits(saved.tables)).length > 0;
  }

  storeWork() {
    this.#store("work", this.work);
  }

  storeSamples() {
    const list = this.samples.filter((sample) => !sample.isFromTest).map((sample) => (sample.message ? { ...sample, data: "", headers: {} } : sample));
    this.#store("samples", { list, chosen: this.samples.indexOf(this.sample), removed: this.removed });
  }

  #store(name, value) {
    this.shelf.write(name, value).catch(() => {
      if (!this.hasComplained) this.complain("This browser does not store the work: a reload loses the samples and all that is not saved.");
      this.hasComplained = true;
    });
  }

  async #request(path, body) {
    const options = body && { method: "POST", body: JSON.stringify(body), headers: { "Content-Type": "application/json", "X-CSRF-Token": this.csrf } };
    const response = await fetch(path, options).catch(() => {
      throw new Error("The server does not answer. Your work stays in this browser.");
    });
    const answer = await response.json().catch(() => ({}));
    if (response.ok) return answer;
    const text = response.status === 401 ? "Your session has ended. Sign in again. Your work stays in this browser." : answer.detail ?? answer.title;
    throw Object.assign(new Error(text ?? `The server answers with ${response.status}.`, { cause: response.status }), { code: answer.code });
  }

  async takeMessage(message) {
    return { ...await this.#request(`/ui/workbench/messages/${encodeURIComponent(message)}`), message, id: randomId() };
  }

  // A file or a pasted text as a document.
  async readDocument(blob, name) {
    const most = this.opened.max_sample_bytes;
    if (blob.size > most) throw new Error(`${name} has ${blob.size.toLocaleString("en")} bytes, and a sample may have ${most.toLocaleString("en")}. Use a part of it.`);
    if (!blob.size) throw new Error(`${name} is empty.`);
    const reader = new FileReader();
    await new Promise((resolve, reject) => Object.assign(reader, { onload: resolve, onerror: () => reject(reader.error) }).readAsDataURL(blob));
    return { id: randomId(), name, data: reader.result.slice(reader.result.lastIndexOf(",") + 1) };
  }

  #describe(samples, withData) {
    const { route, sections, text, base } = this.work;
    const document = ({ id, name, data }) => ({ id, name, data: withData || !this.sent.has(id) ? data : undefined });
    const wanted = (sample) => Object.fromEntries(Object.entries(sample.wanted).map(([target, item]) => [target, document(item)]));
    return {
      route, file: this.opened.file, sections, text, tables: this.#listEdits(base.tables),
      samples: samples.map((sample) => ({ ...document(sample), headers: sample.headers, is_variant: sample.isVariant, wanted: wanted(sample) })),
    };
  }

  // The server remembers a sample, so an edit sends only the text.
  async trySample(sample, text = this.isUntouched ? "" : this.work.text, focus = undefined) {
    const send = (withData) => this.#request("/workbench/try", { ...this.#describe(sample ? [sample] : [], withData), text, focus });
    const documents = sample ? [sample, ...Object.values(sample.wanted)] : [];
    let tried = await send(false);
    if (tried.lacks_data) tried = await send(true);
    for (const { id } of documents) this.sent.add(id);
    return tried;
  }

  suggest(samples, fields) {
    return this.#request("/workbench/suggest", { ...this.#describe(samples, true), ...fields, ...(this.isUntouched ? { text: "" } : {}) });
  }

  // The chosen sample is varied first.
  vary() {
    const samples = [...new Set([this.sample, ...this.samples])].filter(Boolean);
    return this.#request("/workbench/vary", this.#describe(samples, true));
  }

  // A variant as one of the samples.
  takeVariant(document) {
    if (!this.samples.some(({ data }) => data === document.data)) this.samples.push({ ...document, id: randomId(), wanted: {}, isVariant: true });
    return this.samples.find(({ data }) => data === document.data);
  }

  // Drops the edits, and the draft that has them.
  async discard() {
    const { draft, revision } = this.work;
    if (draft) await this.#request("/drafts/discard", { draft, revision }).catch((error) => {
      if (error.cause === 404) return;
      if (error.cause !== 409) throw error;
      this.work.draft = undefined;
      throw new Error("The draft was changed elsewhere, so it stays under Drafts. Press the button again to discard only your text.");
    });
    this.reset();
    await this.shelf.write("work", undefined);
  }

  async save(tests) {
    this.dropUnusedTables();
    const { work } = this, { versions, draft, revision } = work, now = { text: work.text, tables: { ...work.tables } };
    const saved = await this.#request("/workbench/save", { ...this.#describe(tests, true), versions, draft, revision });
    Object.assign(work, { saved: now, starter: null, draft: saved.draft, revision: saved.revision });
    for (const sample of tests) sample.isKept = Boolean(saved.draft); // each save of a draft needs its tests again
    if (!saved.draft) {
      Object.assign(work, { route: saved.route, base: now, sections: saved.sections, versions: { ...versions, ...saved.versions } });
      Object.assign(this.opened, { route: saved.route, ...now, sections: work.sections, versions: work.versions });
      this.shelf.prefix[2] = saved.route;
    }
    this.storeWork();
    this.storeSamples();
    return saved;
  }
}
