"""Pairs the stored deliveries of a message with those that processing it again would make, by their content before
their numbers.
"""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from esb.admin.repair.commands import Command
from esb.admin.repair.families import Sent
from esb.admin.repair.pairing import Stored, Wanted
from esb.admin.repair.row_order import RowMatch, hash_columns
from esb.dry_run.replan import Replanner
from esb.engine.store.records import NewDelivery, StoredDelivery
from esb.groups import group_by
from esb.message.delivery_marks import planned_values
from esb.message.message import HOPS_HEADER


class Matching:
    """Pairs the stored deliveries of a message with the planned ones of the same target, the most similar first. The
    rest are `unwanted` or `missing`. Raises OSError.
    """

    def __init__(
        self, stored: Sequence[Stored], wanted: Sequence[Wanted], replanner: Replanner, command: Command
    ) -> None:
        self._replanner = replanner
        self._command = command
        self.pairs: list[tuple[Stored, Wanted]] = []
        self.unwanted = list(stored)
        self.missing = list(wanted)
        self._unsure: list[Stored] = []
        before = Counter(old.target for old in stored)
        after = Counter(new.target for new in wanted)
        self._pair_where(lambda old, new: is_same(old.last, new))
        self._pair_documents()
        self._pair_where(lambda old, new: before[new.target] != after[new.target] and self._has_same_fields(old, new))
        self._pair_where(lambda old, new: old.member is new.member and old.last.delivery.nr == new.delivery.nr)
        self._pair_where(lambda old, new: (old.member.message.made == "tap") == new.is_copy)

    def is_unsure(self, stored: Stored) -> bool:
        """Whether it is uncertain which new delivery replaces this stored one. It may have been paired with the
        replacement of another one, so that the target would get that twice.
        """
        return any(stored is other for other in self._unsure)

    def _pair(self, old: Stored, new: Wanted) -> None:
        self.pairs.append((old, new))
        self.unwanted = [other for other in self.unwanted if other is not old]
        self.missing = [other for other in self.missing if other is not new]

    def _pair_where(self, is_alike: Callable[[Stored, Wanted], bool]) -> None:
        for new in self.missing:
            old = next((old for old in self.unwanted if old.target == new.target and is_alike(old, new)), None)
            if old is not None:
                self._pair(old, new)

    def _pair_documents(self) -> None:
        """Pairs stored with planned deliveries where several go through the same routes to one target: by the names of
        their fields, and then by the values.
        """
        for pair in (self._pair_by_names, self._pair_by_values):
            stored = group_by(self.unwanted, lambda old: (old.routes, old.target))
            for way, wanted in group_by(self.missing, lambda new: (new.routes, new.target)).items():
                if way in stored and len(stored[way]) + len(wanted) > 2:
                    pair(stored[way], wanted)

    def _pair_by_names(self, stored: Sequence[Stored], wanted: Sequence[Wanted]) -> None:
        before = group_by(stored, lambda old: _list_names(self._read_stored(old)))
        for names, group in group_by(wanted, lambda new: _list_names(self._read_wanted(new))).items():
            if names and len(group) == len(before.get(names, ())) == 1:
                self._pair(before[names][0], group[0])

    def _pair_by_values(self, stored: Sequence[Stored], wanted: Sequence[Wanted]) -> None:
        old = [_with_address(self._read_stored(one), one.last.delivery) for one in stored]
        new = [_with_address(self._read_wanted(one), one.delivery) for one in wanted]
        match = RowMatch(hash_columns(enumerate(old), len(old)), hash_columns(enumerate(new), len(new)))
        pairs = match.pair()
        doubtful = [stored[at] for at in pairs.doubtful]
        for at, to in pairs.partners.items():
            if at not in pairs.doubtful:
                self._pair(stored[at], wanted[to])
        if self._is_harmless(doubtful, lacks_some=len(wanted) > len(stored)):
            return
        self._unsure += doubtful
        if self._command.pair_by == "fields":
            for at, to in match.pair_by_fields().partners.items():
                if at in pairs.doubtful and any(wanted[to] is free for free in self.missing):
                    self._pair(stored[at], wanted[to])

    def _is_harmless(self, doubtful: Sequence[Stored], *, lacks_some: bool) -> bool:
        """Whether it does not matter which new delivery replaces which of these stored ones, because the target gets
        the same documents in any case.
        """
        if all(one.rounds[0].state == "delivered" for one in doubtful):
            return True
        are_unsent = all(one.rounds[0].is_unsent and not one.last.edited_at for one in doubtful)
        return (are_unsent or len(doubtful) == 1) and (self._command.is_whole or not lacks_some)

    def _has_same_fields(self, old: Stored, new: Wanted) -> bool:
        before = self._replanner.tree(old.last.read_body() or b"", old.last.delivery.media)
        after = self._replanner.tree(new.body, new.delivery.media)
        return isinstance(before, Mapping) and isinstance(after, Mapping) and before.keys() == after.keys()

    def _read_stored(self, old: Stored) -> Any:
        return self._read(old.last.read_body() or b"", old.last.delivery.media)

    def _read_wanted(self, new: Wanted) -> Any:
        return self._read(new.body, new.delivery.media)

    def _read(self, body: bytes, media: str) -> Any:
        """The fields of a document, or its bytes if it has none."""
        return self._replanner.fields(body, media) or body


def _list_names(tree: Any) -> frozenset[str]:
    return frozenset(tree) if isinstance(tree, Mapping) else frozenset()


def _with_address(tree: Any, delivery: StoredDelivery | NewDelivery) -> dict[str, Any]:
    return {"body": tree, **planned_values(delivery.values)}


def is_same(sent: Sent, wanted: Wanted) -> bool:
    """Whether a wanted delivery has the body, the address and the headers of a stored one."""
    return not list_other_marks(sent.delivery, wanted.delivery) and sent.read_body() == wanted.body


def list_other_marks(old: StoredDelivery, new: NewDelivery) -> list[str]:
    """Says whether a new delivery has another address or other headers than the stored one, with a text for each. The
    stored one may have further values, because a replaced output keeps those of earlier processing.
    """
    found = []
    if not planned_values(new.values).items() <= old.values.items():
        found.append("another address")
    if {**old.headers, HOPS_HEADER: ""} != {**(new.headers or {}), HOPS_HEADER: ""}:
        found.append("another set of headers")
    return found
