"""Tells a name that a sender has given up from an optional one, by the messages that had it and those that lack it."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Mapping
from typing import Any, Final

from msgspec.structs import replace

from esb.config.contracts.contract import field_path
from esb.engine.routing.route_reads import Point
from esb.expressions.absent_fields import values_at
from esb.expressions.body_reads import ANY_KEY, Keys
from esb.message.guesses import LISTENER, WORK, Guess, call_with, report_guess
from esb.message.tree_rules import TreeRules

LONG_RUN: Final = 20
"""So many messages must have had a name before it can be gone."""
SEVERAL: Final = 5
"""So many messages in a row must lack it."""
_SHORT_RUNS_OF_OPTIONAL: Final = 3
_MAX_IDLE_MESSAGES: Final = 1000
_MAX_SIBLINGS: Final = 300
_REMEDY: Final = "if the sender has renamed it, correct the name and replay from this message; if it is optional, write"


class NameRun:
    """The history of one name at one point of a route."""

    def __init__(self, point: Point, path: Keys, *, is_list: bool) -> None:
        self.name = path[-1]
        self._point = point
        self._path = path
        self._is_list = is_list
        self._had = self._lacked = self._idle = self._short_runs = 0
        self._last_uid = ""
        self._unreported: deque[str] = deque(maxlen=SEVERAL)
        """The messages of the present gap that no notice names yet."""
        self._siblings: set[str] = set()

    @property
    def is_awake(self) -> bool:
        """Whether it must see the messages that have the name: until they make a long run, and to end a gap."""
        return self._short_runs < _SHORT_RUNS_OF_OPTIONAL and (
            self._lacked > 0 or (self._had < LONG_RUN and self._idle < _MAX_IDLE_MESSAGES)
        )

    def see(self, tree: Any, rules: TreeRules) -> None:
        """Counts a message if it has the name. Another one may never reach the expression, and is no evidence."""
        if (owner := self._find_owner(tree, rules)) is None:
            self._idle += 1
            return
        if self._lacked:
            self._short_runs = self._short_runs + 1 if self._had < LONG_RUN else 0
            self._had = 0
            self._unreported.clear()
        if not self._had:  # also after a reload, which keeps the notices
            self._report(Guess("", "", is_over=True), "")
        self._had, self._lacked, self._idle = self._had + 1, 0, 0
        if len(self._siblings) < _MAX_SIBLINGS:
            self._siblings.update(owner)

    def miss(self, tree: Any, rules: TreeRules, uid: str, *, counts: bool) -> None:
        """Takes a message in which an expression has missed a field of this name, and reports good evidence. With
        `strict` that holds the message, also when it is planned again."""
        work = WORK.get()
        is_new = counts and uid != self._last_uid
        if is_new:
            self._last_uid = uid
        elif not work.is_strict:
            return
        if self._short_runs >= _SHORT_RUNS_OF_OPTIONAL or self._find_owner(tree, rules) is not None:
            return
        self._lacked += is_new
        guess = self._find_evidence(tree, rules)
        if guess is not None and work.is_strict:
            at_point = replace(work, place=self._point.place)
            call_with(WORK, at_point, report_guess, replace(guess, place=field_path(self._path)))
        elif is_new:
            self._unreported.append(uid)
        if guess is not None and is_new:
            self._report_gap(guess)

    def is_gone(self, tree: Any, rules: TreeRules) -> bool:
        """Whether `miss` reports this message."""
        return self._short_runs < _SHORT_RUNS_OF_OPTIONAL and self._find_evidence(tree, rules) is not None

    def _find_evidence(self, tree: Any, rules: TreeRules) -> Guess | None:
        remedy = f"{_REMEDY} {'default(x, [])' if self._is_list else 'has(x) or default(x, ...)'}"
        other = self._find_other_list(tree, rules) if self._is_list else ""
        if other:
            meaning = f'a missing list counts as empty, but "{other:.80}" has such items'
            return Guess(meaning, remedy, is_notice=True)
        if self._had >= LONG_RUN and self._lacked >= SEVERAL:
            meaning = "a long run of messages had this name, and then several in a row went on without it"
            return Guess(meaning, remedy, is_notice=True)
        return None

    def _owners(self, tree: Any) -> Iterator[Mapping[str, Any]]:
        return (owner for owner in values_at(tree, self._path[:-1]) if isinstance(owner, Mapping))

    def _find_owner(self, tree: Any, rules: TreeRules) -> Mapping[str, Any] | None:
        """An object that has the name. In XML an empty list is made by `arrays`, and is not in the document."""
        name = self.name
        return next((it for it in self._owners(tree) if name in it and not (rules.xml and it[name] == [])), None)

    def _find_other_list(self, tree: Any, rules: TreeRules) -> str:
        """A name that nothing reads, that never stood beside the list, and whose items have all fields that are read.
        One element with one such field is too little, unless it has taken the place of the list."""
        body = self._point.body
        fields = body.item_fields(self._path)
        takes_one = rules.xml and (len(fields) > 1 or self._had > 0)
        for name, value in next(self._owners(tree), {}).items() if fields and not rules.numbered else ():
            item = value[0] if type(value) is list and value else value if takes_one else None
            is_new = name not in self._siblings and not body.is_named((*self._path[:-1], name))
            if is_new and isinstance(item, Mapping) and fields <= item.keys() and str(name).isprintable():
                return str(name)
        return ""

    def _report_gap(self, guess: Guess) -> None:
        for uid in self._unreported.copy():
            self._report(guess, uid)
        self._unreported.clear()

    def _report(self, guess: Guess, uid: str) -> None:
        work = replace(WORK.get(), place=self._point.place, uid=uid)
        field = field_path(self._path)
        call_with(WORK, work, work.report, replace(guess, place=field, lacks=field))


def runs_of(point: Point) -> list[NameRun]:
    """A run for each list of a point, and for each name of a condition, unless the point calls it optional."""
    optional = {path for read in point.reads if read.is_guarded for path in read.paths}
    lists = {path for read in point.reads if read.use == "list" for path in read.paths}
    paths = {path for read in point.reads for path in read.paths} if point.is_condition else lists
    return [
        NameRun(point, path, is_list=path in lists) for path in sorted(paths - optional) if path and ANY_KEY not in path
    ]


def note_compared(field: str) -> None:
    """Gives the information that `<` or `>` has met a missing field."""
    meaning = "a missing field makes < and > false"
    remedy = f'{_REMEDY} has(x) or default(x, ...); for cases, missing = "quarantine" holds such messages'
    (LISTENER.get() or WORK.get().report)(
        Guess(meaning, remedy, field, is_notice=True, is_information=True, lacks=field)
    )
