// The buttons that mend an error or settle a guess by edits of the text. The server finds the edits (trial/remedies.py).

import { element } from "./workbench-parts.js";

const MAX_ROUNDS = 50;
const WORDS = {
  optional: ["Make it optional", "The field is optional now."], all: ["Take all items", "The rule takes all items now."],
  branch: ["Read the other branch too", "The rule reads the other branch too."],
  other: ["Take the other rule", "The field has the other rule now."], keep: ["Keep it", "The rule stays, without its mark."],
};

function button(text, click) {
  return element("button", { type: "button", class: "button", click }, text);
}

function listOptional(faults) {
  return faults.flatMap((fault) => fault.remedies ?? []).filter(({ kind }) => kind === "optional");
}

// Of two edits at one place the first one counts. Null if the edits are meant for another text.
function applyEdits(text, edits) {
  const letters = [...text]; // the server counts code points
  const distinct = edits.filter((edit, at) => edits.findIndex(({ start }) => start === edit.start) === at);
  const fits = distinct.sort((one, other) => other.start - one.start).every((edit) => letters.splice(edit.start, [...edit.old].length, edit.new).join("") === edit.old);
  return fits ? letters.join("") : null;
}

// `announce` shows a notice with buttons, and `reveal` shows the editor.
export class RemedyButtons {
  constructor(editor, { announce, reveal }) {
    Object.assign(this, { editor, announce, reveal });
  }

  // A button for each remedy of one error. `findFaults` gives the errors of a changed text, since one can hide others.
  draw(remedies = [], findFaults = undefined) {
    return remedies.map((remedy) => button(WORDS[remedy.kind][0], () => this.#mend([remedy], WORDS[remedy.kind][1], remedy.kind === "optional" && findFaults)));
  }

  // One button for the missing fields of several errors, or null.
  drawForAll(faults, findFaults) {
    const found = listOptional(faults), count = new Set(found.map(({ edits }) => edits[0].start)).size;
    return count > 1 ? button(`Make all ${count} optional`, () => this.#mend(found, "The missing fields are optional now.", findFaults)) : null;
  }

  async #mend(found, done, findFaults) {
    const before = this.editor.text;
    let after = before;
    for (let round = 0; after && found.length && round < MAX_ROUNDS; round++) {
      after = applyEdits(after, found.flatMap(({ edits }) => edits));
      found = after && findFaults ? listOptional(await findFaults(after).catch(() => [])) : []; // the next trial shows the failure
    }
    const undo = () => this.#change(after, before) && this.announce("info", "Undone.");
    if (this.#change(before, after)) this.announce("info", done, button("Undo", undo));
  }

  // One step of the editor's history. It replaces only the lines that differ, so that the cursor ends at the change.
  #change(before, after) {
    if (after === null || this.editor.text !== before) return void this.announce("attention", "The text has changed meanwhile, so nothing was done.");
    const [old, lines] = [before, after].map((text) => text.split(/(?<=\n)/));
    let start = 0;
    while (old.length && old[0] === lines[0]) start += (old.shift(), lines.shift()).length;
    while (old.length && old.at(-1) === lines.at(-1)) old.pop(), lines.pop();
    this.reveal();
    this.editor.replace(start, start + old.join("").length, lines.join(""));
    this.editor.select(start);
    return true;
  }
}
