// Saves the edits of the grid in their order. An edit stays in the queue until the bus has confirmed it.
// An edit names its rows as objects, because a new row gets its id only from the bus.
"use strict";

const SAVE_AFTER_MS = 800;
const RETRY_AFTER_MS = 5000;

class Draft {
  // `onChange` is called whenever the state of saving changes.
  constructor(found, address, csrf, onChange) {
    Object.assign(this, { address, csrf, onChange, queue: [], batch: null, failure: null, readings: new Map() });
    Object.assign(this, { stored: found.draft, version: found.table.version, errors: found.errors, warnings: found.warnings });
    this.learn(found.readings);
  }

  // A reading belongs to a text in a column, so it never describes what a cell had before.
  learn(readings) {
    for (const reading of readings) this.readings.set(JSON.stringify([reading.column, reading.cell]), reading);
  }

  readingOf(column, cell) {
    return this.readings.get(JSON.stringify([column, cell]));
  }

  add(edit) {
    const last = this.queue.length > (this.batch?.size ?? 0) && this.queue.at(-1);
    if (edit.op === "set" && last.row === edit.row && last.cells) last.cells = { ...last.cells, ...edit.cells };
    else this.queue.push(edit);
    if (this.failure) return;
    clearTimeout(this.timer);
    this.timer = setTimeout(() => this.save(), SAVE_AFTER_MS);
  }

  read(search = location.search, id = this.stored?.id ?? "") {
    const query = new URLSearchParams(search);
    query.set("draft", id);
    return requestJson(`${this.address}/cells?${query}`);
  }

  // Resolves to whether everything is saved.
  save() {
    this.saving ??= this.sendAll().finally(() => {
      this.saving = null;
      this.onChange();
    });
    return this.saving;
  }

  async sendAll() {
    try {
      if (this.failure) await this.readPresent();
      while (this.queue.length) await this.sendBatch();
      this.failure = null;
    } catch (failure) {
      const isOutdated = [404, 409].includes(failure.status);
      if (isOutdated || failure.status === 400) this.batch = null;
      const present = isOutdated && this.stored ? await this.readPresent().catch(() => null) : null;
      this.failure = { ...failure, title: failure.title ?? String(failure), present };
      clearTimeout(this.timer);
      if (failure.status >= 500 || failure.status === 401) this.timer = setTimeout(() => this.save(), RETRY_AFTER_MS);
    }
    return !this.failure;
  }

  // A batch is sent unchanged until the bus answers it. By the token `once` the bus knows a repeat after a lost reply.
  packQueue(more = {}) {
    const added = this.queue.filter(({ op }) => op === "insert").map(({ row }) => row);
    const idOf = (row) => row && (row.id ?? -1 - added.indexOf(row));
    const edits = this.queue.map(({ op, row, before, cells }) => ({ op, row: op === "insert" ? undefined : idOf(row), before: idOf(before), cells }));
    const basis = this.stored ? { draft: this.stored.id, revision: this.stored.revision } : { version: this.version };
    const once = crypto.getRandomValues(new Uint32Array(4)).join("-");
    return { size: edits.length, added, fields: { ...basis, ...more, once, edits: JSON.stringify(edits) } };
  }

  async sendBatch() {
    const { size, added, fields } = (this.batch ??= this.packQueue());
    const edited = await requestJson(`${this.address}/cells`, new URLSearchParams({ ...fields, csrf: this.csrf }));
    this.queue.splice(0, size);
    added.forEach((row, at) => (row.id = edited.inserted[at]));
    Object.assign(this, { stored: edited.draft, errors: edited.errors, warnings: edited.warnings, batch: null });
    this.learn(edited.readings);
    this.isMerged ||= "onto" in fields;
  }

  // Returns the draft's present revision, or the table's version if the draft has ended. A new sign-in has a new CSRF token.
  async readPresent() {
    const fresh = await this.read().catch((failure) => (failure.status === 404 ? this.read(undefined, "") : Promise.reject(failure)));
    this.csrf = fresh.csrf;
    return fresh.draft?.revision ?? fresh.table.version;
  }

  // Lets the bus merge the unsaved edits into the present rows.
  async saveOntoPresent() {
    const onto = this.failure.present;
    await this.saving; // leaving a cell for the button has begun a save
    this.batch ??= this.packQueue({ onto });
    this.onChange();
    return this.save();
  }

  // A merge gives rows other ids, so the rows of the grid cannot be edited any further.
  get isLocked() {
    return Boolean(this.isMerged || this.batch?.fields.onto);
  }

  // A sentence for each unsaved edit.
  describeUnsaved() {
    return this.queue.flatMap(({ op, row, cells }) => {
      const name = row.number ? `Row ${row.number}` : "A row";
      if (op !== "set") return [`${name}: ${{ insert: "added", remove: "removed", restore: "brought back", move: "moved" }[op]}`];
      return Object.entries(cells).map(([column, text]) => `${name}, ${column}: you typed “${text}”`);
    });
  }
}
