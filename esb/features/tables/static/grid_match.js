// The form above the grid in which a person types values, and sees which row of the draft wins.
"use strict";

const MATCH_AFTER_MS = 300;

class MatchForm {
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
    const { draft } = this.grid;
    const turn = ++this.asked;
    this.revision = draft.stored?.revision;
    const values = JSON.stringify(Object.fromEntries(new FormData(this.form)));
    const body = new URLSearchParams({ csrf: draft.csrf, draft: draft.stored?.id ?? "", values });
    const answer = await draft.request("", body, "match").catch((failure) => ({ rows: [], failure }));
    if (turn === this.asked) this.show(answer);
  }

  show({ rows, failure }) {
    const lines = rows.slice(0, MAX_LISTED).map((row) => this.describe(row, rows.length > 1 ? "matches" : "wins"));
    if (rows.length > MAX_LISTED) lines.push(`And ${rows.length - MAX_LISTED} more.`);
    if (!rows.length) lines.push(failure ? `No answer: ${failure.title}.` : "No row matches.");
    this.form.querySelector("[role=status]").replaceChildren(...lines);
    this.winners = rows.map((row) => row.id);
    this.grid.show();
  }

  describe({ number, results }, verb) {
    const href = `?rows=${Math.ceil(number / this.grid.size)}#row-${number}`;
    const cells = Object.entries(results).map(([name, text]) => `${name} “${text}”`).join(", ");
    const link = element("a", { href }, `Row ${number.toLocaleString("en")}`);
    link.onclick = (event) => {
      const shown = this.grid.rows.find((row) => row.number === number);
      if (!shown) return;
      event.preventDefault();
      event.stopPropagation();
      this.grid.focus(shown, 0);
    };
    return element("p", {}, link, ` ${verb}${cells && ": "}${cells}.`);
  }
}
