// The search of the site. It ranks as esb/manual/search.py does, where the functions are explained.
// build.py writes the index, the rules for stems and the numbers of the ranking into search-index.js, as `MANUAL`.
"use strict";
(() => {
  const root = new URL("..", document.currentScript.src);
  const sum = (numbers) => numbers.reduce((total, number) => total + number, 0);
  const firstBest = (items, score) => items.reduce((best, item) => (score(item) > score(best) ? item : best), items[0]);

  function stem(word) {
    if (/^[a-z]+[A-Z]/.test(word)) return joinStems(`${word} ${word.replace(/(?=[A-Z])/g, " ")}`.toLowerCase()).trim();
    word = word.toLowerCase();
    if (word.length === 1 || MANUAL.stop_words.includes(word)) return "";
    word = MANUAL.irregular.get(word) ?? word;
    return MANUAL.suffix_rules.reduce((rest, [pattern, ending]) => rest.replace(new RegExp(pattern), ending), word);
  }

  function joinStems(text) {
    return ` ${(text.match(/[A-Za-z0-9]+/g) ?? []).map(stem).filter(Boolean).join(" ")} `;
  }

  function searchManual(text) {
    const words = joinStems(text.toLowerCase()).split(" ").filter(Boolean).slice(0, MANUAL.ranking.max_words);
    const choices = listChoices(words);
    const scores = scoreEntries(words, choices).map((score) => Math.round(score * 1e6));
    const order = [...scores.keys()].filter((n) => scores[n]).sort((a, b) => scores[b] - scores[a]);
    const name = findName(text);
    const pages = placeDefinition(order.map((n) => MANUAL.entries[n]), name);
    return pages.slice(0, MANUAL.ranking.max_hits).map((entry) => ({ entry, line: findLine(entry, name, choices) }));
  }

  function findName(text) {
    const whole = text.toLowerCase().trim().replace(/\s+/g, " ").replace(new RegExp(MANUAL.around_name, "g"), "");
    const names = [whole, ...(whole.match(new RegExp(MANUAL.name_among_words, "g")) ?? [])];
    return names.find((name) => MANUAL.entries.some((entry) => Object.hasOwn(entry.names, name))) ?? "";
  }

  function listChoices(words) {
    const occurs = (word) => MANUAL.entries.some((e) =>
      [e.title_stems, e.summary_stems, e.heading_stems, e.keyword_stems, e.text_stems].some((stems) => stems.includes(word)));
    const choices = words.map((word) => [word.length < 3 || occurs(` ${word} `) ? ` ${word} ` : ` ${word}`]);
    for (let start = 0; start < words.length; start++) {
      for (let end = start + 1; end <= words.length; end++) {
        const synonyms = MANUAL.synonyms.get(words.slice(start, end).join(" ")) ?? [];
        for (const choice of choices.slice(start, end)) choice.push(...synonyms.map((ours) => ` ${ours} `));
      }
    }
    return choices;
  }

  function scoreEntries(words, choices) {
    const { entries, ranking } = MANUAL;
    const columns = choices.map(([typed, ...synonyms]) => {
      const [limit, own] = measure(typed);
      return synonyms.map(measure).reduce((best, [rarity, strengths]) => {
        const worth = Math.min(limit, rarity) * Math.sqrt(limit / rarityOf(0));
        return best.map((score, n) => Math.max(score, worth * strengths[n]));
      }, own.map((strength) => limit * strength));
    });
    for (let n = 1; n < words.length; n++) {
      const [rarity, strengths] = measure(` ${words[n - 1]} ${words[n]} `);
      columns.push(strengths.map((strength) => ranking.pair * rarity * strength));
    }
    const typed = ` ${words.join(" ")} `;
    const weigh = (entry) => (entry.heading_stems === typed ? entry.weight * ranking.whole_heading : entry.weight);
    return entries.map((entry, n) => weigh(entry) * sum(columns.map((column) => column[n])));
  }

  function measure(phrase) {
    const { entries, ranking } = MANUAL;
    const counts = entries.map((e) =>
      (e.text_stems.split(phrase).length - 1) / (ranking.shortest + e.text_stems.length / ranking.usual_length)
      + ranking.heading * e.heading_stems.includes(phrase)
      + ranking.keyword * e.keyword_stems.includes(phrase)
      + ranking.title * e.title_stems.includes(phrase)
      + ranking.summary * e.summary_stems.includes(phrase));
    const strengths = counts.map((count) => count / (count + ranking.saturation));
    const pages = new Map();
    entries.forEach((entry, n) => {
      const { total, size } = pages.get(entry.path) ?? { total: 0, size: 0 };
      pages.set(entry.path, { total: total + strengths[n], size: size + 1 });
    });
    return [rarityOf(counts.filter(Boolean).length), entries.map((entry, n) => {
      const { total, size } = pages.get(entry.path);
      return (1 - ranking.page) * strengths[n] + ranking.page * Math.min(1, total / Math.sqrt(size + 1));
    })];
  }

  function rarityOf(found) {
    return Math.log(1 + MANUAL.entries.length / (1 + found)) ** MANUAL.ranking.rarity;
  }

  function placeDefinition(ranked, name) {
    const defining = [...ranked, ...MANUAL.entries].filter((entry) => Object.hasOwn(entry.names, name));
    const best = firstBest(defining, (entry) => entry.names[name]);
    const task = ranked.slice(0, 1).filter((entry) => entry.weight === 1 && entry.heading_stems.includes(joinStems(name)));
    const pages = new Map();
    for (const entry of best ? [...task, best, ...ranked] : ranked) if (!pages.has(entry.path)) pages.set(entry.path, entry);
    return [...pages.values()];
  }

  function findLine(entry, name, choices) {
    const rank = Object.hasOwn(entry.names, name) ? entry.names[name] : 0;
    const rows = rank && rank < MANUAL.in_heading ? entry.text.split("\n").filter((row) => row.toLowerCase().includes(name)) : [];
    rows.sort((a, b) => a.toLowerCase().indexOf(name) - b.toLowerCase().indexOf(name));
    const lines = rows.length ? [rows[0]] : entry.text.split(new RegExp(MANUAL.sentence_end));
    const line = [...firstBest(lines, (line) => {
      const stems = joinStems(line);
      const found = sum(choices.map((choice) => choice.some((phrase) => stems.includes(phrase))));
      return (rank ? 0 : found) + MANUAL.ranking.sentence * line.endsWith(".");
    }) ?? ""];
    const shown = line.slice(0, MANUAL.ranking.max_line).join("");
    return line.length > MANUAL.ranking.max_line ? `${shown.slice(0, Math.max(shown.lastIndexOf(" "), 0))} …` : shown;
  }

  function element(tag, properties, ...children) {
    const made = Object.assign(document.createElement(tag), properties);
    made.append(...children);
    return made;
  }

  function showHits(text) {
    const hits = searchManual(text);
    const advice = text.trim() ? "The manual has none of these words. Try others." : "Type words, a key or an error code.";
    document.querySelector("#found").textContent = hits.length ? `The best pages for “${text}”` : advice;
    document.querySelector("#hits").replaceChildren(...hits.flatMap(({ entry, line }) => [
      element("h2", {}, element("a", { href: new URL(entry.address, root) }, entry.title)),
      element("p", {}, line),
    ]));
  }

  const input = element("input", { type: "search", name: "q", placeholder: "Search", ariaLabel: "Search the manual" });
  const form = element("form", { className: "manual-search", role: "search", action: new URL("search.html", root) }, input);
  document.querySelector(".md-header__inner").append(form);
  document.addEventListener("keydown", (event) => {
    if (event.key !== "/" || event.target.matches("input")) return;
    event.preventDefault();
    input.focus();
  });
  if (typeof MANUAL === "undefined") return; // only the page of the hits loads the index
  for (const name of ["irregular", "synonyms"]) MANUAL[name] = new Map(Object.entries(MANUAL[name]));
  input.value = new URLSearchParams(location.search).get("q") ?? "";
  input.addEventListener("input", () => {
    history.replaceState(null, "", `?${new URLSearchParams({ q: input.value })}`);
    showHits(input.value);
  });
  input.focus();
  showHits(input.value);
})();
