// The grid of a table's draft: its cells, keys, pasting and undo. `Draft` saves the edits.
"use strict";

const MAX_PASTED_ROWS = 1000;

// Spreadsheets copy cells with tabs between them, and with quotes around a cell that has a tab or a line break.
// A certificate in PEM is one cell, because its lines would overwrite the cells of the rows below.
function parseCopied(text) {
  const isPem = /^-----BEGIN [A-Z0-9 ]+-----$/m.test(text) && !/[\t"]/.test(text);
  if (isPem) return [[text.trim().replace(/\s+/g, " ")]];
  const lines = [[]];
  const cell = /(?:"(?=(?:[^"\t\n]|"")*[\t\n])((?:[^"]|"")*)"|([^\t\n]*))([\t\n])/gy;
  const whole = text.replace(/\r\n?/g, "\n");
  for (const [, quoted, plain, end] of (whole.endsWith("\n") ? whole : `${whole}\n`).matchAll(cell)) {
    lines.at(-1).push(quoted?.replaceAll('""', '"') ?? plain);
    if (end === "\n") lines.push([]);
  }
  return lines.slice(0, -1);
}

// Whether the first line of a copy has only names of columns. A single word is a name only above its own column.
function isHeader(cells, names, at) {
  const words = cells.map(foldName).filter(Boolean);
  return words.length > 1 ? words.every((word) => names.includes(word)) : words[0] === names[at];
}

function foldName(name) {
  return name.trim().toLowerCase();
}

function describeOverwritten(rows) {
  const numbers = rows.slice(0, MAX_LISTED).map((row) => row.number ?? "new").join(", ");
  const more = rows.length > MAX_LISTED ? ` and ${rows.length - MAX_LISTED} more` : "";
  return `The paste has overwritten ${rows.length > 1 ? "the rows" : "row"} ${numbers}${more}. `
    + "To insert the lines instead, press Undo and Add row, and paste into the empty row.";
}

function fillList(list, texts) {
  const more = texts.length > MAX_LISTED ? [`and ${texts.length - MAX_LISTED} more`] : [];
  list.replaceChildren(...[...texts.slice(0, MAX_LISTED), ...more].map((text) => element("li", {}, text)));
}

class Grid {
  constructor(area) {
    const found = JSON.parse(area.dataset.found);
    Object.assign(this, { area, columns: found.columns, offset: found.offset, size: Number(area.dataset.size), steps: [], made: 0 });
    this.isFiltered = found.found < found.total;
    this.body = area.querySelector("tbody");
    this.draft = new Draft(found, area.dataset.address, area.dataset.csrf, () => this.show());
    this.rows = found.rows.slice(0, this.size).map((row) => this.draw(row));
    this.below = this.isFiltered ? undefined : found.rows[this.size];
    this.unseen = found.total - this.rows.length;
    this.body.append(...this.rows.map((row) => row.line));
    const form = document.getElementById("match");
    this.match = form && new MatchForm(form, this);
    this.listen();
    this.show();
    const wanted = this.rows.find((row) => location.hash === `#row-${row.number}`);
    const unfilled = location.hash === "#fill" ? this.rows.at(-1)?.fields.find((field) => !field.value) : undefined;
    (this.findLinkedCell() ?? wanted?.fields[0] ?? this.body.querySelector("[aria-invalid=true]") ?? unfilled)?.focus();
  }

  byName(cells) {
    return Object.fromEntries(this.columns.map(({ name }, at) => [name, cells[at]]));
  }

  // The cell that the link of a remedy names, such as #name=acme&column=off.
  findLinkedCell() {
    const link = new URLSearchParams(location.hash.slice(1));
    const index = (name) => this.columns.findIndex((column) => column.name === name);
    const row = this.rows.find(({ cells }) => cells[index("name")]?.trim() === link.get("name"));
    return row?.fields[index(link.get("column"))];
  }

  // Drawing

  draw(row) {
    row.original = this.columns.map(({ name }, at) => (Object.hasOwn(row.before, name) ? row.before[name] : row.cells[at]));
    row.fields = row.cells.map((value) => element("textarea", { value, rows: 1, spellcheck: false, autocapitalize: "off" }));
    row.line = element("tr", {}, element("th", { scope: "row" }), ...row.fields.map((field, at) => this.drawCell(row, at, field)));
    return row;
  }

  drawCell(row, at, field) {
    const error = element("p", { id: `error-${this.made++}` });
    const list = this.columns[at].choices.length ? [this.drawChoices(row, at)] : [];
    const reading = element("div", { id: `reading-${this.made++}`, className: "reading" });
    const cell = element("td", {}, element("div", {}, field, ...list, reading, error));
    cell.dataset.column = this.columns[at].name;
    field.setAttribute("aria-describedby", `${reading.id} ${error.id}`);
    field.onfocus = () => this.enter(row, at);
    field.addEventListener("keydown", (event) => !event.isComposing && this.press(event, field) && event.preventDefault());
    field.onpaste = (event) => this.paste(event);
    field.onchange = () => this.draft.save();
    field.oninput = () => {
      if (!this.isTyping) this.steps.push([]);
      this.isTyping = true;
      this.set(row, at, field.value);
      this.showReading(row, at);
      this.showSaving();
    };
    return cell;
  }

  // The options are made when they are needed: a bus can have hundreds of targets.
  drawChoices(row, at) {
    const { name, choices, is_list } = this.columns[at];
    const list = element("select", { tabIndex: -1, ariaLabel: `Choose ${name}` });
    list.onfocus = list.onpointerdown = () => {
      const now = row.cells[at].trim();
      const others = is_list && now ? choices.filter((choice) => !now.split(/\s+/).includes(choice)) : [];
      list.replaceChildren(new Option("(empty)", ""), ...choices.map((choice) => new Option(choice, choice)),
        ...others.map((choice) => new Option(`${now} and ${choice}`, `${now} ${choice}`)));
      list.value = now;
    };
    list.onchange = () => this.step(() => {
      this.set(row, at, list.value);
      this.focus(row, at);
    });
    return list;
  }

  show() {
    const { stored, errors, isMerged, isLocked } = this.draft;
    if (stored) history.replaceState(null, "", this.withDraft(location.href));
    if (isMerged) return location.reload();
    for (const part of this.area.querySelectorAll("tbody, [role=group]")) part.inert = isLocked;
    const unplaced = new Set(errors);
    this.rows.forEach((row, index) => {
      if (!this.isFiltered) row.number = this.offset + index + 1;
      const own = errors.filter((error) => error.row === row.id && error.column && error.table === stored?.table);
      for (const error of own) unplaced.delete(error);
      this.showRow(row, new Map(own.map((error) => [error.column, error.text])));
    });
    const elsewhere = document.getElementById("elsewhere");
    elsewhere.hidden = !unplaced.size;
    fillList(elsewhere.querySelector("ul"), [...unplaced].map(({ number, column, text }) => (number ? `Row ${number}${column && `, ${column}`}: ${text}` : text)));
    this.showWarningsElsewhere();
    this.showSaving();
    this.showFailure();
    this.match?.refresh();
  }

  showWarningsElsewhere() {
    const shown = new Set(this.rows.map((row) => row.id));
    const others = this.draft.warnings.filter((warning) => !shown.has(warning.row));
    const box = document.getElementById("warnings");
    box.hidden = !others.length;
    fillList(box.querySelector("ul"), others.map(({ number, column, text, is_misread }) => `Row ${number}${is_misread ? `, ${column}` : ""}: ${text}`));
  }

  showRow(row, errors) {
    const warning = this.draft.warnings.find((item) => item.row === row.id && !item.is_misread);
    row.line.classList.toggle("unreachable", Boolean(warning));
    row.line.classList.toggle("winner", Boolean(this.match?.winners.includes(row.id)));
    row.line.firstChild.textContent = row.number?.toLocaleString("en") ?? "new";
    row.fields.forEach((field, at) => {
      const { name } = this.columns[at];
      const isChanged = row.cells[at] !== row.original[at];
      field.ariaLabel = `${name}, row ${row.number ?? "new"}`;
      field.ariaInvalid = errors.has(name);
      field.title = isChanged && !row.is_new ? `Before: ${row.original[at]}` : "";
      field.closest("td").classList.toggle("changed", row.is_new || isChanged);
      field.parentElement.lastChild.textContent = errors.get(name) ?? (warning?.column === name ? warning.text : "");
      this.showReading(row, at);
    });
  }

  // Shows how the bus reads a cell. An unchanged reading is not drawn again, because a click on its button may be under way.
  showReading(row, at) {
    const { name, is_condition } = this.columns[at];
    const box = row.fields[at].parentElement.querySelector(".reading");
    const reading = this.draft.readingOf(name, row.cells[at]) ?? { meaning: is_condition ? "…" : "", warning: "", offers: [] };
    const shown = JSON.stringify(reading);
    if (box.shown === shown) return;
    box.shown = shown;
    box.classList.toggle("misread", Boolean(reading.warning));
    const lines = [reading.meaning, reading.warning].filter(Boolean).map((text) => element("small", {}, text));
    box.replaceChildren(...lines, ...reading.offers.map((offer) => this.drawOffer(row, at, offer)));
  }

  drawOffer(row, at, { cell, meaning }) {
    const button = element("button", { type: "button", className: "button", title: meaning, ariaLabel: `Write ${cell}` }, cell);
    button.onclick = () => this.step(() => {
      this.set(row, at, cell);
      this.focus(row, at);
    });
    return button;
  }

  showSaving() {
    const { stored, queue, failure } = this.draft;
    const count = stored?.error_count;
    const isChanged = Object.values(stored?.counts ?? {}).some(Boolean);
    const settled = count ? `${count} ${count > 1 ? "errors" : "error"} to correct` : isChanged ? "Draft saved" : "No changes";
    const status = document.getElementById("saved");
    const text = failure ? "Not saved" : queue.length ? "Saving…" : settled;
    if (status.textContent !== text) status.textContent = text;
    status.className = failure || (count && !queue.length) ? "failing" : "";
    this.button("undo").disabled = !this.steps.length;
    for (const name of ["remove", "place"]) this.button(name).disabled = !this.row;
    for (const name of ["up", "down"]) this.button(name).disabled = !this.row || this.isFiltered;
  }

  showFailure() {
    const { failure } = this.draft;
    const box = document.getElementById("unsaved");
    box.hidden = !failure;
    if (!failure) return;
    box.querySelector("p").textContent = `Not saved: ${failure.title}. Your changes stay in this tab.`;
    fillList(box.querySelector("ul"), this.draft.describeUnsaved());
    this.button("keep").hidden = !failure.present;
    this.button("retry").hidden = Boolean(failure.present);
    document.getElementById("sign-in").hidden = failure.status !== 401;
  }

  remark(text) {
    Object.assign(document.getElementById("remark"), { hidden: !text }).querySelector("p").textContent = text;
  }

  button(name) {
    return this.area.querySelector(`[data-do=${name}]`);
  }

  enter(row, at) {
    this.row?.line.classList.remove("current");
    row.line.classList.add("current");
    Object.assign(this, { row, at, isTyping: false });
    row.fields[at].select();
    this.showSaving();
  }

  focus(row, at = this.at ?? 0) {
    row?.fields[at]?.focus();
    row?.fields[at]?.select();
  }

  // Edits. Each one notes its opposite in the last of `steps`.

  step(change) {
    this.isTyping = false;
    this.steps.push([]);
    this.remark("");
    change();
    if (!this.steps.at(-1).length) this.steps.pop();
    this.show();
    this.draft.save();
  }

  set(row, at, text) {
    const former = row.cells[at];
    if (text === former) return;
    row.cells[at] = row.fields[at].value = text;
    this.draft.add({ op: "set", row, cells: { [this.columns[at].name]: text } });
    const index = this.rows.indexOf(row);
    this.steps.at(-1).push(() => this.set(this.rows[index], at, former));
  }

  place(row, index) {
    const next = this.rows[index];
    this.rows.splice(index, 0, row);
    this.body.insertBefore(row.line, next?.line ?? null);
    return next ?? this.below;
  }

  insert(index, cells = this.columns.map(() => "")) {
    const row = this.draw({ id: null, cells: [...cells], before: {}, is_new: true });
    const before = this.place(row, index);
    this.draft.add({ op: "insert", row, before: this.isFiltered ? undefined : before, cells: this.byName(cells) });
    this.steps.at(-1).push(() => this.remove(index));
    return row;
  }

  remove(index) {
    const [row] = this.rows.splice(index, 1);
    row.line.remove();
    this.draft.add({ op: "remove", row });
    this.steps.at(-1).push(() => this.restore(row, index));
    if (this.row === row) this.row = null;
  }

  // The row keeps its id, so that its removal leaves no change behind.
  restore(row, index) {
    const before = this.place(row, index);
    this.draft.add({ op: "restore", row, cells: this.byName(row.cells) });
    if (this.isFiltered) this.remark(`The row is back, ${row.is_new ? "as the last one of the table" : "where it was before this draft"}.`);
    else this.draft.add({ op: "move", row, before });
    this.focus(row);
  }

  move(from, to) {
    const [row] = this.rows.splice(from, 1);
    this.draft.add({ op: "move", row, before: this.place(row, to) });
    this.steps.at(-1).push(() => this.move(to, from));
    this.focus(row);
  }

  // Gives the current row another number, and follows it to its page.
  async moveTo(number) {
    const { row } = this;
    const total = this.unseen + this.rows.length;
    const index = number - this.offset - 1;
    if (!Number.isInteger(number) || number < 1 || number > total) return this.remark(`The rows have the numbers 1 to ${total}.`);
    if (!this.isFiltered && this.rows[index]) return this.step(() => this.move(this.rows.indexOf(row), index));
    if (!(await this.draft.save())) return;
    const page = `?rows=${Math.ceil(number / this.size)}`;
    const found = await this.draft.read(page).catch((failure) => this.remark(`Not moved: ${failure.title}.`));
    const now = found?.rows.find((other) => other.id === row.id)?.number ?? row.number ?? total;
    if (!found || now === number) return;
    this.draft.add({ op: "move", row, before: found.rows.find((other) => other.number === number + (now < number)) });
    await this.leave(`${page}&moved=${Date.now()}#row-${number}`); // an address that differs only after # is not loaded
  }

  undo() {
    const opposites = this.steps.pop() ?? [];
    this.step(() => {
      for (const opposite of opposites.reverse()) opposite();
      this.steps.at(-1).length = 0;
      this.focus(this.row ?? this.rows.at(-1));
    });
  }

  // Lines beyond the last row that is shown become new rows: a row that nobody sees is never overwritten.
  paste(event) {
    const text = event.clipboardData.getData("text/plain");
    if (!/[\t\r\n]/.test(text)) return;
    event.preventDefault();
    const [lines, { at, columns }, first] = [parseCopied(text), this, this.rows.indexOf(this.row)];
    const names = columns.map(({ name }) => foldName(name));
    const header = lines.flat().length > 1 && isHeader(lines[0], names, at) ? lines.shift() : [];
    const misplaced = header.find((cell, step) => foldName(cell) && foldName(cell) !== names[at + step]);
    if (misplaced) return this.remark(`Nothing was pasted: the copied column “${misplaced}” would land in another column.`);
    if (lines.length > MAX_PASTED_ROWS) return this.remark(`Nothing was pasted: for more than ${MAX_PASTED_ROWS} rows, upload the file.`);
    if (lines.some((cells) => cells.slice(columns.length - at).some(Boolean))) {
      return this.remark(`Nothing was pasted: the copied cells have more columns than there are from “${columns[at].name}” on.`);
    }
    const isIntoNewRow = this.row.is_new && !this.row.cells.some(Boolean);
    const covered = isIntoNewRow ? [] : this.rows.slice(first, first + lines.length);
    const former = covered.map((row) => String(row.cells));
    this.step(() => lines.forEach((cells, step) => {
      const row = (step && isIntoNewRow ? null : this.rows[first + step]) ?? this.insert(first + step);
      cells.slice(0, columns.length - at).forEach((cell, offset) => this.set(row, at + offset, cell));
    }));
    const overwritten = covered.filter((row, step) => String(row.cells) !== former[step]);
    if (lines.length > 1 && overwritten.length) this.remark(describeOverwritten(overwritten));
  }

  // Keys, buttons and links

  // Returns whether the key was used.
  press(event, field) {
    const index = this.rows.indexOf(this.row);
    const { selectionStart: start, selectionEnd: end, value } = field;
    const go = (down, right) => () => this.focus(this.rows[index + down], this.at + right);
    const click = (name) => () => this.button(name).click();
    const list = field.parentElement.querySelector("select");
    const held = `${event.ctrlKey || event.metaKey ? "Ctrl " : ""}${event.altKey ? "Alt " : ""}${event.shiftKey ? "Shift " : ""}`;
    const action = {
      "Enter": () => (go(1, 0)(), this.draft.save()),
      "Shift Enter": go(-1, 0),
      "ArrowDown": !value.includes("\n", end) && go(1, 0),
      "ArrowUp": !value.slice(0, start).includes("\n") && go(-1, 0),
      "ArrowLeft": start === 0 && go(0, -1),
      "ArrowRight": end === value.length && go(0, 1),
      "F2": () => field.setSelectionRange(value.length, value.length),
      "Escape": this.isTyping && click("undo"),
      "Alt ArrowDown": list && (() => (list.focus(), list.showPicker?.())),
      "Alt Enter": () => (field.setRangeText("\n", start, end, "end"), field.oninput()),
      "Alt Delete": click("remove"),
      "Ctrl Enter": click("add"),
      "Ctrl ArrowUp": click("up"),
      "Ctrl ArrowDown": click("down"),
      "Ctrl z": click("undo"),
      "Ctrl s": () => this.leave(`${this.draft.address}/review`),
    }[held + event.key];
    if (action) action();
    return Boolean(action);
  }

  actions() {
    const index = () => this.rows.indexOf(this.row);
    return {
      add: () => this.step(() => this.focus(this.insert(this.row && !this.isFiltered ? index() + 1 : this.rows.length), 0)),
      remove: () => this.step(() => {
        const next = this.rows[index() + 1] ?? this.rows[index() - 1];
        this.remove(index());
        this.focus(next);
      }),
      up: () => this.moveTo(this.row.number - 1),
      down: () => this.moveTo(this.row.number + 1),
      place: () => {
        const typed = prompt("Move this row to row number:");
        if (typed) this.moveTo(Number(typed.replace(/[,.\s](?=\d{3})/g, "")));
      },
      undo: () => this.undo(),
      retry: () => this.draft.save(),
      keep: () => this.draft.saveOntoPresent(),
      drop: () => {
        this.draft.queue = [];
        location.reload();
      },
    };
  }

  listen() {
    for (const [name, action] of Object.entries(this.actions())) this.button(name).onclick = action;
    document.addEventListener("click", (event) => {
      const link = event.target.closest("a[href]:not([target], [href^='#'])");
      if (!link || event.ctrlKey || event.metaKey || event.shiftKey) return;
      event.preventDefault();
      this.leave(link.href, this.area.contains(link));
    });
    this.area.querySelector("[role=search]").onsubmit = (event) => {
      event.preventDefault();
      this.leave(`?${new URLSearchParams(new FormData(event.target))}`);
    };
    addEventListener("beforeunload", (event) => this.draft.queue.length && event.preventDefault());
    document.addEventListener("visibilitychange", () => this.draft.save());
  }

  withDraft(address) {
    const url = new URL(address, location.href);
    if (this.draft.stored) url.searchParams.set("draft", this.draft.stored.id);
    return url;
  }

  async leave(address, isOfDraft = true) {
    if (await this.draft.save()) location.assign(isOfDraft ? this.withDraft(address) : address);
  }
}

new Grid(document.getElementById("rows"));
