"""The ranking of the manual's search: BM25 over sections, with keywords, synonyms, phrases and exact names.

The site has no Python. `docs/site/search.js` has the same ranking, and a test compares their hits."""

import math
import re
from collections import Counter, defaultdict
from collections.abc import Sequence
from itertools import pairwise
from typing import Final

from msgspec import Struct

from esb.groups import first_of_each
from esb.manual.index import IN_HEADING, Index, IndexedSection
from esb.manual.sections import plain_text
from esb.manual.stems import join_stems


class Ranking(Struct, frozen=True):
    """The weights and limits of the search's ranking. The site gets them with the index."""

    heading: float = 3.0
    """A word in the heading counts as so many in the text. Likewise `keyword`, `title` and `summary`."""
    keyword: float = 5.0
    title: float = 2.5
    summary: float = 1.0
    saturation: float = 2.0
    """A word that is counted so often has half of its highest score."""
    usual_length: int = 600
    shortest: float = 1.0
    """The count of a word is divided by `shortest` plus the section's characters per `usual_length`."""
    page: float = 0.2
    """The share of a word's score that comes from the whole page."""
    rarity: float = 0.6
    """The exponent of a word's rarity. Below 1, a rare word such as "single" does not outweigh the subject."""
    pair: float = 0.2
    """The worth of two typed words that also follow each other in the section."""
    whole_heading: float = 1.15
    """The factor for a section whose heading consists of exactly the typed words."""
    sentence: float = 1.5
    """In the choice of a hit's line, a whole sentence is worth so many words more than a row or a line of code."""
    max_words: int = 30
    max_hits: int = 15
    max_line: int = 200


RANKING: Final = Ranking()
AROUND_NAME: Final = r"^esb |[`\"'\[\]]|\.name\b|\(\)$"
"""The parts of "esb plan", "[retry.NAME]" or "padLeft()" that are not the name."""
NAME_AMONG_WORDS: Final = r"\b[a-z][0-9]{3}\b|\b[a-z0-9]+_[a-z0-9_]+|--[a-z-]+"
"""An error code, a key or an option that cannot be an ordinary word."""
SENTENCE_END: Final = r"\n|(?<=[a-z)]\.) (?=[A-Z]|esb)"


class Hit(Struct, frozen=True):
    """A result of a search: the best section of a page, and the line of it to show."""

    entry: IndexedSection
    line: str


def search_manual(index: Index, text: str, max_hits: int = RANKING.max_hits) -> list[Hit]:
    """Searches the manual for any of the words in `text`. Returns the best pages, each with its best section."""
    words = join_stems(text.lower()).split()[: RANKING.max_words]
    choices = _list_choices(index, words)
    scores = [round(score * 1e6) for score in _score_entries(index.entries, words, choices)]  # equal in both languages
    order = sorted((n for n, score in enumerate(scores) if score), key=lambda n: -scores[n])
    name = _find_name(index.entries, text)
    pages = _place_definition(index.entries, [index.entries[n] for n in order], name)
    return [Hit(entry, _find_line(entry, name, choices)) for entry in pages[:max_hits]]


def _find_name(entries: Sequence[IndexedSection], text: str) -> str:
    """Returns the key, function, command or code that a query names, or "" if there is none.

    That is the whole query if the reference defines it, or else the first defined name in it.
    """
    whole = re.sub(AROUND_NAME, "", " ".join(text.lower().split()))
    names = [whole, *re.findall(NAME_AMONG_WORDS, whole, re.ASCII)]
    return next((name for name in names if any(name in entry.names for entry in entries)), "")


def _list_choices(index: Index, words: Sequence[str]) -> list[list[str]]:
    """Returns the search terms for each typed word: the word itself, then its synonyms. A word that the manual lacks is
    searched as a prefix.
    """
    choices = []
    for word in words:
        known = any(f" {word} " in entry.all_stems for entry in index.entries)
        choices.append([f" {word} " if known or len(word) < 3 else f" {word}"])
    for start in range(len(words)):
        for end in range(start + 1, len(words) + 1):
            for choice in choices[start:end]:
                choice += [f" {ours} " for ours in index.synonyms.get(" ".join(words[start:end]), ())]
    return choices


def _score_entries(
    entries: Sequence[IndexedSection], words: Sequence[str], choices: Sequence[Sequence[str]]
) -> list[float]:
    sizes = Counter(entry.path for entry in entries)
    scores = [0.0] * len(entries)
    for choice in choices:
        for n, score in _score_word(entries, sizes, choice).items():
            scores[n] += score
    for first, second in pairwise(words):
        for n, score in _score_word(entries, sizes, [f" {first} {second} "]).items():
            scores[n] += RANKING.pair * score
    typed = f" {' '.join(words)} "
    return [_weigh(entry, typed) * score for entry, score in zip(entries, scores, strict=True)]


def _weigh(entry: IndexedSection, typed: str) -> float:
    return entry.weight * RANKING.whole_heading if entry.heading_stems == typed else entry.weight


def _score_word(entries: Sequence[IndexedSection], sizes: Counter[str], choice: Sequence[str]) -> dict[int, float]:
    """Scores the sections for one typed word and its synonyms. Returns the best score by the index of the section.

    A synonym is never worth more than the typed word, and it is worth less if the manual itself uses the typed word
    often.
    """
    typed, *synonyms = choice
    limit, strengths = _measure(entries, sizes, typed)
    best = {n: limit * strength for n, strength in strengths.items()}
    for synonym in synonyms:
        rarity, strengths = _measure(entries, sizes, synonym)
        worth = min(limit, rarity) * math.sqrt(limit / _rarity(len(entries), 0))
        best |= {n: max(best.get(n, 0), worth * strength) for n, strength in strengths.items()}
    return best


def _measure(entries: Sequence[IndexedSection], sizes: Counter[str], phrase: str) -> tuple[float, dict[int, float]]:
    """The rarity of a phrase, and its strength from 0 to 1 in each section of the pages that contain it. `sizes` counts
    the sections of each page."""
    strengths = {n: _strength(entry, phrase) for n, entry in enumerate(entries) if phrase in entry.all_stems}
    sums = defaultdict[str, float](float)
    for n, strength in strengths.items():
        sums[entries[n].path] += strength
    pages = {path: min(1.0, total / math.sqrt(sizes[path] + 1)) for path, total in sums.items()}
    return _rarity(len(entries), len(strengths)), {
        n: (1 - RANKING.page) * strengths.get(n, 0) + RANKING.page * pages[entry.path]
        for n, entry in enumerate(entries)
        if entry.path in pages
    }


def _strength(entry: IndexedSection, phrase: str) -> float:
    """Rates from 0 to 1 how strongly a section is about a phrase."""
    count = (
        entry.text_stems.count(phrase) / (RANKING.shortest + len(entry.text_stems) / RANKING.usual_length)
        + RANKING.heading * (phrase in entry.heading_stems)
        + RANKING.keyword * (phrase in entry.keyword_stems)
        + RANKING.title * (phrase in entry.title_stems)
        + RANKING.summary * (phrase in entry.summary_stems)
    )
    return count / (count + RANKING.saturation)


def _rarity(sections: int, found: int) -> float:
    return math.pow(math.log(1 + sections / (1 + found)), RANKING.rarity)


def _place_definition(
    entries: Sequence[IndexedSection], ranked: Sequence[IndexedSection], name: str
) -> list[IndexedSection]:
    """Keeps the best section of each page, and moves the section that defines `name` to the front.

    If the best hit is a task with this name in its heading, that hit stays first.
    """
    defining = [entry for entry in (*ranked, *entries) if name in entry.names]
    best = max(defining, key=lambda entry: entry.names[name], default=None)
    task = [entry for entry in ranked[:1] if entry.weight == 1 and join_stems(name) in entry.heading_stems]
    return first_of_each([*task, best, *ranked] if best else ranked, lambda entry: entry.path)


def _find_line(entry: IndexedSection, name: str, choices: Sequence[Sequence[str]]) -> str:
    """Selects the line of a section that its hit shows.

    That is the row that defines the name, the first sentence below the name's heading, or the sentence with the most
    typed words.
    """
    text = plain_text(entry.markdown)
    rank = entry.names.get(name, 0)
    rows = [row for row in text.split("\n") if name in row.lower()] if 0 < rank < IN_HEADING else []
    rows.sort(key=lambda row: row.lower().index(name))
    lines = rows[:1] or re.split(SENTENCE_END, text)

    def count_words(line: str) -> float:
        stems = join_stems(line)
        found = sum(any(phrase in stems for phrase in choice) for choice in choices)
        return (0 if rank else found) + RANKING.sentence * line.endswith(".")

    line = max(lines, key=count_words, default="")
    return line if len(line) <= RANKING.max_line else line[: RANKING.max_line].rpartition(" ")[0] + " …"
