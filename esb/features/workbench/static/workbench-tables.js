// The part of a dialog in which a lookup gets its table: a new one, or one that exists, with its two columns.

import { CsvTable, element } from "./workbench-parts.js";

function field(label, select) {
  return element("label", { class: "field" }, element("span", {}, label), select);
}

// The lookups that a text can use. Each has a `name` and its `file`; a file that no lookup declares has its `columns`.
export function listTables(declared, files) {
  const known = [...declared].map(([name, file]) => ({ name, file, isDeclared: true }));
  for (const [file, head] of Object.entries(files)) {
    if (known.some((table) => table.file === file)) continue;
    const wish = file.replace(/\.csv$/, "").toLowerCase().replace(/[^a-z0-9_-]+/g, "-").replace(/^[_-]+/, "").slice(0, 44) || "table";
    let name = wish;
    for (let number = 2; known.some((table) => table.name === name); number++) name = `${wish}-${number}`;
    known.push({ name, file, columns: new CsvTable(head).columns });
  }
  return known.sort((one, other) => one.name.localeCompare(other.name));
}

// The section for a file. Without a choice its first column is the key, and its second the value.
export function writeLookup({ name, file, columns, key = columns[0] ?? "code", value = columns[1] }) {
  const options = Object.entries({ csv: file, key, value }).filter(([, text]) => text);
  return `[lookup.${name}]\n${options.map(([option, text]) => `${option} = ${JSON.stringify(text)}\n`).join("")}`;
}

export class TableChoice {
  constructor(holder, change = () => {}) {
    this.table = element("select", { change: () => {
      this.isPicked = Boolean(this.table.value);
      this.#showColumns();
      change(this.table.value);
    } });
    [this.key, this.value] = [element("select"), element("select")];
    this.columns = element("div", { class: "fields" }, field("Column with the code", this.key), field("Column with the result", this.value));
    this.holder = holder;
    holder.append(field("Table", this.table), this.columns);
  }

  show(tables, wish = "") {
    this.tables = tables;
    const options = tables.map(({ name, file }) => new Option(file && file !== `${name}.csv` ? `${name} (${file})` : file || name, name));
    this.table.replaceChildren(new Option("A new table", ""), ...options);
    this.holder.hidden = !tables.length;
    this.choose(wish);
  }

  // Chooses the table that has this name, or else a new one.
  choose(name) {
    const table = this.tables.find((item) => item.name === name) ?? this.tables.find((item) => item.file === `${name}.csv`);
    this.isPicked = false;
    this.table.value = table?.name ?? "";
    this.#showColumns();
  }

  // Follows a name that is being typed. A file that was picked from the list stays, under the typed name.
  follow(name) {
    if (!this.isPicked || this.chosen?.isDeclared || this.tables.some((table) => table.name === name)) this.choose(name);
  }

  // Nothing for a new table.
  get chosen() {
    const table = this.tables.find(({ name }) => name === this.table.value);
    return table?.columns?.length ? { ...table, key: this.key.value, value: this.value.value } : table;
  }

  #showColumns() {
    const columns = this.tables.find(({ name }) => name === this.table.value)?.columns ?? [];
    [this.key, this.value].forEach((select, at) => select.replaceChildren(...columns.map((name, index) => new Option(name, name, false, index === at))));
    this.columns.hidden = !columns.length;
    const use = this.holder.closest("form").querySelector("[value=use]");
    use.dataset.create ??= use.textContent;
    use.textContent = this.table.value ? "Use the table" : use.dataset.create;
  }
}
