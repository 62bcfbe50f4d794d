"""Reports the lines and rules of a field list that do not apply, because messages spell a name otherwise."""

import logging
import re
from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Any, Final, NamedTuple

from esb.config.contracts.contract import field_path
from esb.config.contracts.field_list import FieldList, FieldListRule, ListedField, Severity
from esb.errors import Problem
from esb.expressions.generation.repetition_codegen import body_fields
from esb.message.bus_state import require_bus
from esb.message.message import Message
from esb.redaction import shown

log = logging.getLogger("esb.steps")

_MIN_TYPO_LETTERS: Final = 6
COMPARE_EVERY: Final = 1000
"""The names of the first message are compared, and then those of one in so many."""
MAX_SKIPS: Final = 100
"""Messages without the fields of a rule, after which a rule that has never applied is reported."""


class LineCounts(NamedTuple):
    """Counts from the checks by one field list: the messages, how often each rule was skipped, and the rules that were
    applied.
    """

    messages: int
    skips: dict[str, int]
    applied: set[str]


class UnusedLines:
    """Watches a field list for lines and rules that never apply to real messages, and logs each finding once. `applied`
    has the names of the rules that have applied to a message.
    """

    def __init__(self, contract: str, field_list: FieldList) -> None:
        self.applied: set[str] = set()
        self._contract = contract
        self._root = field_list.root
        self._only_in_rules = {
            name: rule.spec.severity
            for rule in field_list.rules
            for name in body_fields(rule.program.tree)
            if name not in self._root.subfields and "has(" not in rule.spec.holds and "?" not in rule.spec.holds
        }
        self._until_next = 0
        self._skips: Counter[str] = Counter()
        self._logged: set[str] = set()
        self._last_header: tuple[tuple[Any, ...], list[Problem]] = (), []

    def misspelled_columns(self, body: Any) -> list[Problem]:
        """Returns a problem for each optional field, or field of a rule, that a row or table lacks although it has a
        column with nearly that name.
        """
        field = self._root
        row = body
        if "rows" in field.subfields and type(body) is dict:
            rows = body.get("rows")
            if type(rows) is list and rows:
                field, row = field.subfields["rows"], rows[0]
        if type(row) is not dict or (field.subfields.keys() <= row.keys() and not self._only_in_rules):
            return []
        header = (field.path, *row)
        last = self._last_header
        if header != last[0]:
            in_rules = self._only_in_rules if field is self._root else {}
            last = self._last_header = header, list(_misspelled_columns(field, in_rules, list(map(str, row))))
        return last[1]

    def compare_names(self, message: Message) -> None:
        """Logs a warning if a message spells a field otherwise than the field list, or has none of its fields. Only the
        first message and then one in `COMPARE_EVERY` are compared.
        """
        self._until_next -= 1
        if self._until_next > 0:
            return
        require_bus()
        self._until_next = COMPARE_EVERY
        body = message.body
        fields = self._root.subfields
        findings = [
            f"{field_path(path)} is spelled differently in the message" for path in _misspelled(self._root, body)
        ]
        if not findings and fields and body and type(body) is dict and body.keys().isdisjoint(fields):
            findings = ["the message has none of its fields"]
        if not message.route:
            return
        for text in findings:
            self._log(f"{text}, so nothing is checked there (route {message.route})")

    def count_skipped(self, rule: FieldListRule) -> None:
        """Counts a message that lacks a field of the rule."""
        name = rule.spec.name
        self._skips[name] += 1
        if self._skips[name] == MAX_SKIPS and name not in self.applied:
            fields = ", ".join(sorted(rule.program.fields))
            self._log(
                f'the rule "{name}" has applied to none of {MAX_SKIPS} messages, because each lacks one of {fields}'
            )

    def take(self) -> LineCounts | None:
        """Returns the counts since the last call, and begins again at zero."""
        counts = LineCounts(COMPARE_EVERY - self._until_next, dict(self._skips), self.applied)
        self._until_next = COMPARE_EVERY
        self._skips.clear()
        self.applied = set()
        return counts if any(counts) else None

    def can_add(self, counts: LineCounts) -> bool:
        """Whether the counts of checked messages and skipped rules from a helper process can simply be added to these.
        False if they would make a check for misspelt field names or a report due.
        """
        if counts.messages and counts.messages >= self._until_next:
            return False
        return not any(0 < MAX_SKIPS - self._skips[name] <= more for name, more in counts.skips.items())

    def add(self, counts: LineCounts) -> None:
        """Adds the counts of checked messages and skipped rules that a process of the planning pool has made."""
        self._until_next -= counts.messages
        self._skips.update(counts.skips)
        self.applied |= counts.applied

    def _log(self, text: str) -> None:
        if text not in self._logged:
            self._logged.add(text)
            log.warning("contract %s: %s", self._contract, text)


def _misspelled(field: ListedField, value: Any) -> Iterator[tuple[str, ...]]:
    """The paths of fields that a value has only in other capitals, or with other spaces and signs."""
    value = value[0] if type(value) is list and value else value
    if type(value) is not dict:
        return
    others = {_letters(name) for name in value if name not in field.subfields}
    for name, subfield in field.subfields.items():
        if name in value:
            yield from _misspelled(subfield, value[name])
        elif _letters(name) in others:
            yield subfield.path


def _misspelled_columns(
    field: ListedField, in_rules: Mapping[str, Severity | None], columns: list[str]
) -> Iterator[Problem]:
    optional = {name: line.spec.severity for name, line in field.subfields.items() if not line.spec.required}
    for name, severity in {**optional, **in_rules}.items():
        if name in columns:
            continue
        others = (column for column in columns if name in in_rules or column not in field.subfields)
        if column := next((other for other in others if _is_misspelling(name, other)), ""):
            text = f"is not checked, because its column is spelled {shown(column)}. Correct one of the names"
            yield Problem("M370", text, place=field_path((*field.path, name)), severity=severity or "error")


def _is_misspelling(one: str, other: str) -> bool:
    """Whether two names differ only in capitals and separators, or by a letter within that is left out or swapped.
    Other small differences are usual between columns: `Price A`, `Price B`, `Price %`."""
    short, long = sorted((re.sub(r"[\s_.-]", "", name).casefold() for name in (one, other)), key=len)
    if short == long or len(long) < _MIN_TYPO_LETTERS or len(long) > len(short) + 1:
        return short == long
    return any(
        short in (long[:at] + long[at + 1 :], long[:at] + long[at + 1] + long[at] + long[at + 2 :])
        for at in range(1, len(long) - 1)
        if long[at].isalpha()
    )


def _letters(name: Any) -> str:
    return "".join(filter(str.isalnum, str(name))).casefold()
