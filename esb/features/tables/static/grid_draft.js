// Saves the edits of the grid in their order. An edit stays in the queue until the bus has confirmed it.
// An edit names its rows as objects, because a new row gets its id only from the bus.
"use strict";

const SAVE_AFTER_MS = 800;
const RETRY_AFTER_MS = 5000;

class Draft {
  // `onChange` is called whenever the state of saving changes.
  constructor(found, address, csrf, onChange) {
    Object.assign(this, { address, csrf, onChange, columns: found.columns, queue: [], sending: 0, failure: null });
    this.readings = new Map();
    this.adopt(found);
  }

  adopt(found) {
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
    const last = this.queue.length > this.sending && this.queue.at(-1);
    if (edit.op === "set" && last.row === edit.row && last.cells) last.cells = { ...last.cells, ...edit.cells };
    else this.queue.push(edit);
    if (this.failure) return;
    clearTimeout(this.timer);
    this.timer = setTimeout(() => this.save(), SAVE_AFTER_MS);
  }

  request(query, body) {
    return requestJson(`${this.address}/cells?${query}`, body);
  }

  read(search = location.search, id = this.stored?.id ?? "") {
    const query = new URLSearchParams(search);
    query.set("draft", id);
    return this.request(query);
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
      if (this.failure) await this.checkBasis();
      while (this.queue.length) await this.sendSome();
      this.failure = null;
    } catch (failure) {
      Object.assign(this, { failure, sending: 0 });
      if ([404, 409].includes(failure.status) && !failure.fresh) await this.checkBasis().catch((found) => (this.failure = found));
      clearTimeout(this.timer);
      if (this.failure.status >= 500 || failure.status === 401) this.timer = setTimeout(() => this.save(), RETRY_AFTER_MS);
    }
    return !this.failure;
  }

  async sendSome() {
    const waits = this.queue.findIndex(({ op, row, before }) => (op !== "insert" && !row.id) || (before && !before.id));
    const sent = this.queue.slice(0, waits > 0 ? waits : undefined);
    const edits = sent.map(({ op, row, before, cells }) => ({ op, row: op === "insert" ? undefined : row.id, before: before?.id, cells }));
    const basis = this.stored ? { draft: this.stored.id, revision: this.stored.revision } : { version: this.version };
    this.sending = sent.length;
    const edited = await this.request("", new URLSearchParams({ ...basis, csrf: this.csrf, edits: JSON.stringify(edits) }));
    for (const { op, row, cells } of this.queue.splice(0, sent.length)) {
      if (op === "insert") row.id = edited.inserted.shift();
      row.saved = { ...row.saved, ...cells };
    }
    Object.assign(this, { stored: edited.draft, errors: edited.errors, warnings: edited.warnings, sending: 0 });
    this.learn(edited.readings);
  }

  // Throws with the `fresh` rows when the draft or the table is no longer the one that the grid shows.
  async checkBasis() {
    const fresh = await this.read().catch((failure) => (failure.status === 404 ? this.read(undefined, "") : Promise.reject(failure)));
    this.csrf = fresh.csrf;
    if (this.stored ? fresh.draft?.revision === this.stored.revision : fresh.table.version === this.version) return;
    const title = fresh.draft ? "this draft was changed in another window" : this.stored ? "this draft was applied or discarded" : "the table has changed";
    throw { status: 409, title, fresh };
  }

  // The fresh row with the same key: an upload or an apply gives rows other ids.
  counterpart(row) {
    const hasKey = this.columns.some((column) => column.is_key);
    const same = row?.saved && this.failure?.fresh?.rows.filter((other) =>
      this.columns.every(({ name, is_key }, at) => (hasKey && !is_key) || other.cells[at] === row.saved[name]));
    return same?.find((other) => other.id === row.id) ?? same?.[0];
  }

  // Makes the unsaved edits on the fresh rows. A changed row that is gone there is added again.
  keepMine() {
    const added = new Set();
    const find = (row) => (added.has(row) ? row : this.counterpart(row));
    this.queue = this.queue.flatMap((edit) => {
      const [row, before] = [find(edit.row), find(edit.before)];
      if (row) return edit.op === "move" && edit.before && !before ? [] : [{ ...edit, row, before }];
      if (!edit.cells) return [];
      added.add(Object.assign(edit.row, { id: null }));
      return [{ op: "insert", row: edit.row, before, cells: { ...edit.row.saved, ...edit.cells } }];
    });
    this.adopt(this.failure.fresh);
    Object.assign(this, { failure: null, isRebased: true });
    return this.save();
  }

  // A sentence for each unsaved edit, with the value that the other side has now.
  describeUnsaved() {
    return this.queue.flatMap(({ op, row, cells }) => {
      const name = row.number ? `Row ${row.number}` : "A row";
      if (op !== "set") return [`${name}: ${{ insert: "added", remove: "removed", move: "moved" }[op]}`];
      return Object.entries(cells).map(([column, text]) => {
        const other = this.counterpart(row)?.cells[this.columns.findIndex((item) => item.name === column)];
        const there = other === undefined ? "; the row is no longer here, and would be added" : `; it is “${other}” now`;
        return `${name}, ${column}: you typed “${text}”${this.failure.fresh && row.id ? there : ""}`;
      });
    });
  }
}
