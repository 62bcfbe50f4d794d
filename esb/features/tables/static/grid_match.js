// The form in which a person types values, and sees which row the bus would choose. In the grid it follows the draft.
"use strict";

const MATCH_AFTER_MS = 300;

function capitalize(text) {
  return text[0].toUpperCase() + text.slice(1);
}

class MatchForm {
  // Without a `grid` the form asks about the rows that are in effect.
  constructor(form, grid) {
    Object.assign(this, { form, grid, winners: [], asked: 0 });
    form.oninput = () => {
      clearTimeout(this.timer);
      this.timer = setTimeout(() => this.ask(), MATCH_AFTER_MS);
    };
    form.onsubmit = (event) => {
      event.preventDefault();
      this.ask();
    };
  }

  // An answer holds only for the revision of the draft that it was asked for.
  refresh() {
    if (this.asked && this.revision !== this.grid.draft.stored?.revision) this.ask();
  }

  async ask() {
    const { address, csrf, draft } = this.form.dataset;
    const stored = this.grid?.draft.stored;
    const turn = ++this.asked;
    this.revision = stored?.revision;
    const values = JSON.stringify(Object.fromEntries(new FormData(this.form)));
    const body = new URLSearchParams({ csrf: this.grid?.draft.csrf ?? csrf, draft: stored?.id ?? draft, values });
    const found = await requestJson(`${address}/match`, body).catch((failure) => (
      { answers: [{ given: "", rows: [], outcome: `no answer: ${failure.title}` }] }
    ));
    if (turn === this.asked) this.show(found);
  }

  show({ answers }) {
    this.form.querySelector("[role=status]").replaceChildren(...answers.flatMap((answer) => this.describe(answer)));
    this.winners = answers.flatMap(({ rows }) => rows.map((row) => row.id));
    this.grid?.show();
  }

  describe({ given, rows, outcome }) {
    const condition = given && `If ${given}, `;
    if (!rows.length) return [element("p", {}, condition, `${given ? outcome : capitalize(outcome)}.`)];
    const verb = rows.length > 1 ? "matches" : "wins";
    const lines = rows.slice(0, MAX_LISTED).map((row) => element("p", {}, condition, ...this.describeRow(row, given ? "row" : "Row", verb)));
    return rows.length > MAX_LISTED ? [...lines, `And ${rows.length - MAX_LISTED} more.`] : lines;
  }

  describeRow({ number, results }, noun, verb) {
    const cells = Object.entries(results).map(([name, text]) => `${name} “${text}”`).join(", ");
    const name = `${noun} ${number.toLocaleString("en")}`;
    return [this.grid ? this.linkRow(number, name) : name, ` ${verb}${cells && ": "}${cells}.`];
  }

  linkRow(number, name) {
    const link = element("a", { href: `?rows=${Math.ceil(number / this.grid.size)}#row-${number}` }, name);
    link.onclick = (event) => {
      const shown = this.grid.rows.find((row) => row.number === number);
      if (!shown) return;
      event.preventDefault();
      event.stopPropagation();
      this.grid.focus(shown, 0);
    };
    return link;
  }
}

for (const form of document.querySelectorAll("#match[data-alone]")) new MatchForm(form);
