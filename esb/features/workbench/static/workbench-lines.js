// Writes the line of a field into the text of the maps: into the right section of the right map, at the place that the
// field has in the result, and in place of its GAP. No DOM.

import { formatKey, formatText, listTokens, locateResult, Outline } from "./workbench-paths.js";

const GAP = /[ \t]*#\s*GAP (\S.*?)(?:: .*)?$(?:\n# if it is a code: .*)?/gm;
const EACH = /\beach\s*=\s*(?:'[^'\n]*'|"(?:[^"\\\n]|\\.)*")/;

export function localName(key) {
  return key.replace(/^(@?)[^:]*:/, "$1");
}

// A path as a mark writes it, without prefixes and indexes.
export function placeOf(path) {
  return path.filter((key) => typeof key === "string" && key !== "#text").map(localName).join(".").replace(/^rows\./, "");
}

// The path of a mark. `[]` becomes the index 0.
export function splitPlace(place) {
  return place.split(/\.|(\[\])/).filter(Boolean).map((key) => (key === "[]" ? 0 : key));
}

const isWithin = (place, group) => `${place}.`.startsWith(`${group}.`);
const splice = (text, start, end, added = "") => text.slice(0, start) + added + text.slice(end);
const removeLine = (text, { start, end, isBehindRule }) => splice(text, start, isBehindRule ? end : end + 1);
const joinKeys = (names) => names.map(formatKey).join(".");
const sectionsOf = (outline, map) => outline.sections.filter(({ kind, name }) => kind === "map" && name === map);
const beginsWith = (names, above) => above.every((name, at) => at < names.length && localName(name) === localName(names[at]));

export function listGaps(text) {
  return [...text.matchAll(GAP)].map((found) => ({
    path: splitPlace(found[1]), place: placeOf(splitPlace(found[1])), start: found.index, end: found.index + found[0].length,
    isBehindRule: found.index > 0 && text[found.index - 1] !== "\n",
  }));
}

// The start of a line with the comments above it.
function withComments(text, start) {
  const above = text.lastIndexOf("\n", start - 2) + 1;
  return start && text[above] === "#" && !listGaps(text).some(({ end }) => end === start - 1) ? withComments(text, above) : start;
}

// The edit that gives a field this `value` of TOML, or a loop over `each`: the new `text`, and the `end` of the value.
// `order` has the paths of the result in their order. A rule of several lines stays, and so does one that gives
// a whole group around the field.
export function writeField(text, top, path, rule) {
  const outline = new Outline(text), found = locateResult(outline, top, path), { entry, rest } = found, isLoop = rule.each !== undefined;
  const deeper = entry ? rest.slice(entry.names.length).filter((key) => key !== "#text") : [];
  if (entry && entry.names.length > rest.length) return isLoop ? addLoop(text, path, found, rule) : writeField(text, top, [...path, "#text"], rule);
  if (/^('''|""")|\n|[[{,]\s*$/.test(entry?.value)) return { text, end: entry.valueStart };
  if (deeper.length === 1 && /^@/.test(deeper[0]) && !entry.inner) {
    const end = entry.start + text.slice(entry.start, entry.valueStart).search(/\s*=\s*$/);
    return writeField(splice(text, end, end, '."#text"'), top, path, rule);
  }
  if (deeper.length) return { text, end: entry.valueStart };
  if (entry?.inner && isLoop) return writeEach(text, outline.uses.find((use) => use.start === entry.start), rule.each, path);
  if (entry) text = splice(text, entry.start, entry.end, "");
  if (isLoop) return addLoop(text, path, found, rule);
  return addLine(text, path, found, rule, entry?.start);
}

// The text with an empty map, whose step is the last one of the route before it writes.
export function withFirstMap(text, route, name) {
  const own = new Outline(text).sections.filter((section) => section.kind === "route" && section.name === route);
  const step = `map = "${name}"`, add = (at, added) => `${splice(text, at, at, added).trimEnd()}\n\n[map.${name}]\n`;
  const tables = own.filter(({ above }) => above.join() === "do");
  if (tables.length) {
    const table = `[[route.${formatKey(route)}.do]]\n${step}`, write = tables.find(({ entries }) => entries.some(({ names }) => names[1] === "write"));
    return write ? add(withComments(text, write.start), `${table}\n\n`) : add(tables.at(-1).end, `\n\n${table}`);
  }
  const entry = own[0].entries.find(({ names }) => names.join() === "do");
  if (!entry) return add(own[0].end, `\ndo = [{ ${step} }]`);
  const steps = listSteps(text.slice(entry.valueStart)), write = steps.find((one) => /[{,]\s*write\s*=/.test(one.code));
  if (write) return add(entry.valueStart + write.start, `{ ${step} }, `);
  return steps.length ? add(entry.valueStart + steps.at(-1).end, `, { ${step} }`) : add(entry.valueStart + 1, `{ ${step} }`);
}

// The tables in the list that begins this text. Their `code` has blanks in place of strings and comments.
function listSteps(text) {
  const code = listTokens(text).reduce((rest, { start, end }) => splice(rest, start, end, " ".repeat(end - start)), text), steps = [];
  let depth = 0, start = 0;
  for (const { 0: bracket, index } of code.matchAll(/[[\]{}]/g)) {
    depth += "[{".includes(bracket) ? 1 : -1;
    if (!depth) break;
    if (bracket === "{" && depth === 2) start = index;
    if (bracket === "}" && depth === 1) steps.push({ start, end: index + 1, code: code.slice(start, index) });
  }
  return steps;
}

// Gives a step or a field that uses a map this list.
export function writeEach(text, use, each, path) {
  const option = `each = ${formatText(each)}`, written = EACH.test(use.text) ? use.text.replace(EACH, () => option) : `${use.text.replace(/\s*\}$/, "")}, ${option} }`;
  const edit = { text: splice(text, use.offset, use.offset + use.text.length, written), end: use.offset + written.indexOf(option) + option.length };
  return withoutGap(edit, listGaps(edit.text).find(({ place }) => place === placeOf(path)));
}

// Removes the marks of these fields, and of the fields within them.
export function withoutGaps(edit, paths) {
  const gaps = listGaps(edit.text).filter((gap) => !gap.isBehindRule && paths.some((path) => isWithin(gap.place, placeOf(path))));
  return gaps.reduceRight(withoutGap, edit);
}

function withoutGap({ text, end }, gap) {
  const shorter = gap ? removeLine(text, gap) : text;
  return { text: shorter, end: gap?.start < end ? end - text.length + shorter.length : end };
}

// `blank` is the start of an empty line that is to be used.
function addLine(text, path, { map, rest }, { value, order, isXml }, blank) {
  const outline = new Outline(text), sections = sectionsOf(outline, map), place = placeOf(path), gaps = listGaps(text).filter((one) => !one.isBehindRule);
  const section = sections.filter(({ above }) => above.length < rest.length && beginsWith(rest, above)).sort((one, other) => other.above.length - one.above.length)[0];
  const gap = gaps.find((one) => one.place === place) ?? gaps.find((one) => isWithin(place, one.place) && !/^@/.test(path.at(-1)));
  const insert = (at, before, names, behind = "") => {
    const line = `${before}${joinKeys(names)} = ${value}`, added = splice(text, at, at, line + behind);
    return withoutGap({ text: added, end: at + line.length }, listGaps(added).find((one) => one.place === gap?.place));
  };
  if (!section) return insert(withComments(text, sections[0].start), `[map.${map}]\n`, rest, "\n\n");
  const names = rest.slice(section.above.length), places = order.map(placeOf), base = path.slice(0, path.length - rest.length);
  if (blank !== undefined && outline.sectionAt(blank) === section) return insert(blank, "", names);
  if (gap?.place === place && outline.sectionAt(gap.start) === section) return insert(gap.start, "", names, "\n");
  const rank = (one) => places.findLastIndex((known) => isWithin(one, known));
  const fields = outline.entriesOf(map).filter((entry) => !/^let /.test(entry.names[0])).map((entry) => ({ ...entry, place: placeOf([...base, ...entry.names]) }));
  const lines = [...fields, ...gaps].filter((line) => sections.includes(outline.sectionAt(line.start)) && rank(line.place) >= 0).sort((one, other) => one.start - other.start);
  const last = lines.findLast((line) => rank(line.place) <= rank(place)), later = last && outline.sectionAt(last.start);
  if (isXml && later?.start > section.start && !/^@/.test(names[0]) && !EACH.test(value)) { // TOML cannot go back to a section
    const keys = names.length > 1 ? rest : [...rest, "#text"], depth = section.above.length + 1;
    if (!beginsWith(later.above, keys.slice(0, depth))) return insert(later.end, `\n\n[map.${map}.${joinKeys(keys.slice(0, depth))}]\n`, keys.slice(depth));
  }
  const next = rank(place) >= 0 && lines.find((line) => line.start > (last?.start ?? 0) && outline.sectionAt(line.start) === section);
  return next ? insert(withComments(text, next.start), "", names, "\n") : insert(section.end, "\n", names);
}

// The lines and the marks that the group has so far move into the map of its items.
function addLoop(text, path, found, rule) {
  const outline = new Outline(text), { map, rest } = found, place = placeOf(path), moved = [];
  const name = outline.freeMapName(localName(rest.at(-1)).replace(/ies$/, "y").replace(/(?<!s)s$/, ""));
  const inner = outline.entriesOf(map).filter(({ names }) => beginsWith(names, rest)).map((entry) => {
    const start = withComments(text, entry.start);
    return { ...entry, start, comments: text.slice(start, entry.start) };
  });
  const gaps = listGaps(text).filter((gap) => !gap.isBehindRule && gap.place !== place && isWithin(gap.place, place));
  const headers = sectionsOf(outline, map).filter(({ above }) => beginsWith(above, rest)).map(({ start }) => ({ start, end: `${text}\n`.indexOf("\n", start), isHeader: true }));
  for (const line of [...inner, ...gaps, ...headers].sort((one, other) => other.start - one.start)) {
    if (!line.isHeader) moved.unshift(line.names ? `${line.comments}${joinKeys(line.names.slice(rest.length))} = ${line.value}` : text.slice(line.start, line.end));
    text = removeLine(text, line);
  }
  if (!new Outline(text).find("map", map)) text = `[map.${map}]\n\n${text}`;
  const tail = `, map = "${name}" }`, added = addLine(text, path, found, { ...rule, value: `{ each = ${formatText(rule.each)}${tail}` });
  const { end } = sectionsOf(new Outline(added.text), map).at(-1);
  return { text: splice(added.text, end, end, ["\n", `[map.${name}]`, ...moved].join("\n")), end: added.end - tail.length };
}
