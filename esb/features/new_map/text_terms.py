"""Candidate rules for texts and booleans: copies, letter case, padding, parts of a text, and joined texts or lists."""

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from decimal import Decimal
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from esb.features.new_map.expression import Ref, compose, join, literal, refs_of
from esb.features.new_map.marks import describe_rival
from esb.features.new_map.scopes import Computed, Scope, ScopeReader, SourceColumn, SourceList, SourcePath, single_of
from esb.features.new_map.terms import Term, Wanted, fit
from esb.features.new_map.values import ABSENT, has_value, show, text_of

_CASES: Final[dict[str, Callable[[str], str]]] = {"upper": str.upper, "lower": str.lower, "titleCase": str.title}
_TRUTHS: Final = (
    ("true", "false"), ("y", "n"), ("j", "n"), ("yes", "no"), ("ja", "nein"), ("1", "0"), ("x", ""), ("t", "f"),
    ("wahr", "falsch"), ("oui", "non"), ("on", "off"), ("active", "inactive"),
)  # fmt: skip
_MAX_JOINED_CHARS: Final = 400


def list_copies(column: SourceColumn, wanted: Wanted, scope: Scope) -> Iterator[Term]:
    """Yields terms that copy a column: unchanged, in another letter case, trimmed or padded."""
    copy = Term.of(column)
    values = scope.probe(column)
    is_text = all(isinstance(value, str) for value in values)
    if column.has_attributes and wanted.side.format == "xml":  # a copy would bring the attributes along
        copy = replace(copy, expression=compose("string({})", column.expression))
    if not is_text and wanted.has_fixed_places(scope.source, column):
        return  # a cell has no zeros at its end, so the number needs a format
    yield copy if is_text or not wanted.needs_text else copy.as_type("string({})", text_of, cost=0.05)
    if not all(isinstance(value, str) for value in wanted.distinct):
        return
    if is_text:
        for name, change in _CASES.items():
            yield copy.then_text(f"{name}({{}})", change, cost=0.5)
    yield copy.then_text("trim({})", str.strip)
    yield from _list_paddings(copy, wanted.distinct)


def _list_paddings(term: Term, texts: Sequence[str]) -> Iterator[Term]:
    width = min(map(len, texts))
    for filler in "0 ":
        if any(text.startswith(filler) for text in texts):
            pad = partial(lambda sign, text: text.rjust(width, sign), filler)
            yield term.then_text("padLeft({}, {}, {})", pad, str(width), literal(filler), cost=0.15)
    if any(text.endswith(" ") for text in texts):
        yield term.then_text("padRight({}, {})", lambda text: text.ljust(width), str(width))


def list_truths(column: SourceColumn, wanted: Wanted, scope: Scope) -> Iterator[Term]:
    """Yields a term that converts words such as Y and N to a boolean, or to another pair of such words."""
    seen = {text_of(column.values[case]) for case in scope.probes}
    words = find_truths(seen)
    results = find_truths(wanted.distinct)
    is_shown = len(seen) > 1 or len(wanted.filled) > 3 or column.name.has(*wanted.name.own)
    if words is None or results is None or column.is_derived or not is_shown:
        return
    is_bool = any(isinstance(value, bool) for value in scope.probe(column))
    test = column.expression if is_bool else compose("bool({})", column.expression)
    is_plain = results[0] == "true" and not wanted.needs_text
    values: tuple[Any, ...] = (True, False) if is_plain else results
    values = tuple(map(int, values)) if wanted.needs_number else values
    yes, no = values
    word = words[0]
    expression = test if is_plain else compose("{} ? {} : {}", test, literal(yes), literal(no))
    if words[0] != "true":  # a comparison would take each unknown text for the second word
        codes = f"{literal(words[0])}: {literal(yes)}, {literal(words[1])}: {literal(no)}"
        expression = compose("translate({}, {})", column.expression, f"{{{codes}}}")
    yield Term(
        expression=expression,
        sources=(column,),
        cost=0.6,
        takes_blanks="" in seen,
        needs=2,
        compute=lambda value: yes if text_of(value) == word else no,
        keeps_missing=False,
    )


def find_truths(values: Iterable[Any]) -> tuple[str, str] | None:
    """Returns the words for true and false that these values use, such as ("Y", "N"), or None if they are others."""
    texts = set(map(text_of, values))
    if not any(texts):
        return None
    for pair in _TRUTHS:
        for change in (str.lower, str.upper, str.title):
            if texts <= {change(word) for word in pair}:
                return change(pair[0]), change(pair[1])
    return None


def list_parts(column: SourceColumn, wanted: Wanted) -> Iterator[Term]:
    """Yields a term that takes a part of a text: before or after a separator, or its first characters."""
    case = max(wanted.probes, key=lambda case: len(text_of(column.values[case])))
    whole = text_of(column.values[case])
    part = text_of(wanted.values[case])
    if not part or part == whole or len(whole) > 2000 or column.is_derived:
        return
    base = Term.of(column)
    size = len(part)
    cuts = list(_cut_at_separator(base, whole, part))
    if whole.startswith(part) and len(wanted.distinct) > 1:
        cut = base.then_text("left({}, {})", lambda text: text[:size], str(size), cost=1.5)
        cuts.append(replace(cut, needs=5, doubt=f"{show(part)} can be a code" if size <= 3 else ""))
    fitting = [cut.then("decimal({})", Decimal) if wanted.needs_number else cut for cut in cuts]
    if fitting := [term for term in fitting if fit(term, wanted)]:
        yield fitting[0].doubted(describe_rival(fitting[1].expression) if fitting[1:] else "")


def _cut_at_separator(base: Term, whole: str, part: str) -> Iterator[Term]:
    for is_head, form in ((True, r"({})([\W_]+)(.*)"), (False, r"(.*?)([\W_]+)({})")):
        if found := re.fullmatch(form.format(re.escape(part)), whole, re.DOTALL):
            start, sign, end = found.groups()
            first, last = _cut_at(base, sign, is_head=is_head)
            if sign == " ":  # other texts have more words. A house number follows the last space
                yield from (last, first) if end[:1].isdigit() and not start[:1].isdigit() else (first, last)
            else:
                yield last if sign in start else first


def _cut_at(base: Term, sign: str, *, is_head: bool) -> tuple[Term, Term]:
    """Returns two candidate rules that take the text before or after a separator: the first one, and the last one."""
    quoted = literal(sign)
    if is_head:
        first = base.then_text("before({}, {})", lambda text: text.partition(sign)[0], quoted, cost=1)
        pattern = literal(f"(?s)^(.*){re.escape(sign) if sign.strip() else sign}.*$")
        last = base.then_text('regex.replace({}, {}, r"\\1")', lambda text: text.rsplit(sign, 1)[0], pattern, cost=1)
    else:
        first = base.then_text("after({}, {})", lambda text: text.partition(sign)[2], quoted, cost=1)
        last = base.then_text("{}.split({}).last()", lambda text: text.split(sign)[-1], quoted, cost=1)
    return first, last


def list_joined_lists(scope: Scope, wanted: Wanted) -> Iterator[Term]:
    """Yields terms that join one field of all items of a list into one text."""
    for found in (found for found in scope.lists if not found.is_single):
        case = max(wanted.probes, key=lambda case: len(found.items[case]))
        items = found.items[case]
        text = wanted.values[case]
        if not isinstance(text, str) or not 1 < len(items) <= len(text):
            continue
        for column in ScopeReader(scope.source).read_item(SourcePath(Ref("item"), found.keys), items[:2]).columns:
            first, second = (re.escape(text_of(column.values[at])) for at in (0, 1))
            if not first or not second or column.cost >= 0.2:
                continue
            start = re.match(rf"{first}([\W_]+?){second}", text)
            if start:
                yield replace(Term.of(_join_items(found, column, start[1], scope)), keeps_values=False)


def _join_items(found: SourceList, field: SourceColumn, sign: str, scope: Scope) -> SourceColumn:
    def compute(case: int) -> str:
        values = (single_of(item, field.keys[len(found.keys) :], scope.source) for item in found.items[case])
        return sign.join(text_of(value) for value in values if value is not ABSENT)

    steps = [*["[*]"] * (found.ref.steps[-1:] != ("[*]",)), *refs_of(field.expression)[0].steps]
    expression = compose("{}.join({})", found.ref.with_steps(*steps), literal(sign))
    doubt = found.doubt or (f"only the items of {found.ref.steps[-1]} are taken" if found.is_selection else "")
    return replace(
        field, expression=expression, values=Computed(compute), cost=found.cost, doubt=doubt, is_derived=True
    )


def list_joins(columns: Sequence[SourceColumn], wanted: Wanted) -> Iterator[Term]:
    """Yields terms that concatenate whole fields and constants. The second term leaves out empty fields."""
    if not all(isinstance(value, str) and len(value) <= _MAX_JOINED_CHARS for value in wanted.distinct):
        return
    pieces = _find_pieces(columns, wanted)
    fields = tuple(piece for piece in pieces if isinstance(piece, SourceColumn))
    constants = [piece for piece in pieces if isinstance(piece, str) and re.search(r"[^\W_]", piece)]
    is_chance = len(wanted.distinct) == 1 and (len(constants) > 1 or any(map(str.isdigit, "".join(constants))))
    if not fields or len(pieces) == 1 or is_chance:
        return
    unproven = [text for text in constants if len(wanted.distinct) == 1 or re.search(r"\d{4}", text)]
    term = replace(_concatenate(pieces, fields, wanted), keeps_values=len(fields) > 1, cost=0.9 + bool(constants) / 2)
    yield term.doubted(f"{show(unproven[0])} is taken for a constant" if unproven else "")
    signs = set(pieces[1::2])
    if len(signs) != 1 or fields != tuple(pieces[::2]):
        return
    sign = signs.pop()
    if isinstance(sign, str):
        listed = join(", ", [compose("optional({})", column.expression) for column in fields])
        yield Term(
            expression=compose("[{}].join({})", listed, literal(sign)),
            cost=2.5,
            takes_blanks=True,
            sources=fields,
            compute=lambda *values: sign.join(map(text_of, filter(has_value, values))),
        )


def _find_pieces(columns: Sequence[SourceColumn], wanted: Wanted) -> list[SourceColumn | str]:
    """Splits the wanted text with most words into the fields that each text has as whole words, and the rest."""
    case = max(wanted.probes, key=lambda case: len(wanted.values[case].split()))
    pieces: list[SourceColumn | str] = [wanted.values[case]]
    for column in sorted(columns, key=lambda column: (bool(column.doubt), -len(text_of(column.values[case])))):
        own = {text_of(column.values[case]): wanted.values[case] for case in wanted.probes}
        if has_value(column.values[case]) and len("".join(own)) > 1 and all(part in own[part] for part in own):
            for at, piece in enumerate(pieces):
                if not isinstance(piece, str):
                    continue
                found = _find_word(text_of(column.values[case]), piece)
                if found:
                    pieces[at : at + 1] = filter(None, (piece[: found.start()], column, piece[found.end() :]))
                    break
    return pieces


def _find_word(word: str, text: str) -> re.Match[str] | None:
    """Finds a part of a text that has no letter beside its letters, and no digit beside its digits."""
    border = r"(?:(?<!\d)|(?!\d))(?:(?<![^\W\d_])|(?![^\W\d_]))"
    return re.search(border + re.escape(word) + border, text)


def _concatenate(pieces: Sequence[SourceColumn | str], fields: tuple[SourceColumn, ...], wanted: Wanted) -> Term:
    def compute(*values: Any) -> Any:
        texts = map(text_of, values)
        text = "".join(piece if isinstance(piece, str) else next(texts) for piece in pieces)
        return text if any(map(has_value, values)) else ABSENT

    is_sparse = not all(has_value(column.values[case]) for column in fields for case in wanted.probes)
    template = 'default({}, "")' if is_sparse else "{}"
    parts = [(literal(piece),) if isinstance(piece, str) else compose(template, piece.expression) for piece in pieces]
    if fields[:2] == tuple(pieces[:2]):  # two numbers would be added
        parts[0] = compose("string({})", parts[0])
    return Term(
        expression=join(" + ", parts), sources=fields, compute=compute, takes_blanks=is_sparse, keeps_missing=False
    )
