"""Decides which corrected row replaces a stored one, and whether a wrong choice could do harm.

A choice among rows that have all had the same fate does none: the target gets each corrected row once in any case.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence, Set
from functools import cached_property

from msgspec import Struct

from esb.admin.repair.commands import Command
from esb.admin.repair.families import FamilyMember, Sent, are_all_rows_done, read_split_members
from esb.admin.repair.kinds import Cause
from esb.admin.repair.row_order import Pairs, RowMatch
from esb.groups import group_by
from esb.message.delivery_marks import PROCESSED_KEY

Fate = Set[tuple[str, bool]]
"""The targets of a row, each with whether the stored content is final there."""


class Partner(Struct, frozen=True):
    """The position of the corrected row that replaces a stored row of a split. Without one, the `doubt` says why the
    stored row must not be sent.
    """

    position: int | None
    doubt: Cause | None = None


class RowPartners:
    """Finds the corrected row for each stored row of one split message. Its methods block."""

    def __init__(self, whole: FamilyMember, match: RowMatch, count: int, *, is_strict: bool) -> None:
        self._whole = whole
        self._match = match
        self._count = count
        self._is_in_place = match.are_in_place(accepts_tie=not is_strict and self._are_all_done)

    def find(self, at: int, command: Command) -> Partner:
        """Finds the corrected row that replaces the stored row at this position, with any doubt about that choice."""
        pairs = self._by_place if self._is_in_place else self._by_fields
        has_more = len(pairs.partners) < self._count
        position = pairs.partners.get(at)
        if at not in pairs.doubtful or self._is_harmless(pairs, command):
            if position is None:
                return Partner(None, Cause.UNSURE_ROW if has_more else Cause.DROPPED_ROW)
            return Partner(position, Cause.MORE_ROWS if has_more else None)
        if command.is_answered:
            chosen = self._by_place if command.pair_by == "place" else self._by_fields
            return Partner(chosen.partners.get(at), Cause.UNSURE_ROW)
        return Partner(position if self._is_in_place else self._equal.partners.get(at), Cause.UNSURE_ROW)

    def may_renumber(self, command: Command) -> bool:
        """Whether corrected rows that have moved within their split may be sent with their new row numbers, though a
        target may have the old numbers.
        """
        return self._share_their_fate and (command.overwrites or not self._are_all_done)

    def _is_harmless(self, pairs: Pairs, command: Command) -> bool:
        if len(pairs.doubtful) == 1:
            return True
        repeats_moved_rows = self._are_all_done and not (self._is_in_place or command.overwrites)
        return not repeats_moved_rows and self._doubtful_share_their_fate

    @cached_property
    def _by_place(self) -> Pairs:
        return self._match.pair_by_place()

    @cached_property
    def _by_fields(self) -> Pairs:
        return self._match.pair_by_fields()

    @cached_property
    def _equal(self) -> Pairs:
        return self._match.pair_equal()

    @cached_property
    def _are_all_done(self) -> bool:
        return are_all_rows_done(self._whole)

    @cached_property
    def _share_their_fate(self) -> bool:
        return self._have_one_fate(range(self._whole.message.parts_done))

    @cached_property
    def _doubtful_share_their_fate(self) -> bool:
        return self._have_one_fate((self._by_place if self._is_in_place else self._by_fields).doubtful)

    def _have_one_fate(self, positions: Collection[int]) -> bool:
        fates = [self._fates.get(at) for at in positions]
        known = [fate for fate in fates if fate is not None]
        is_final = any(is_final for fate in known for _, is_final in fate)
        return len(known) == len(fates) and (not is_final or all(fate == known[0] for fate in known))

    @cached_property
    def _fates(self) -> Mapping[int, Fate]:
        """What has happened to each row of the split that is still stored, by its position."""
        shared: dict[Fate, Fate] = {}
        fates = {}
        for row in read_split_members(self._whole):
            fate = frozenset(_list_fate(row))
            fates[(row.message.part or 1) - 1] = shared.setdefault(fate, fate)
        return fates


def _list_fate(row: FamilyMember) -> Iterable[tuple[str, bool]]:
    for member in row.with_children():
        if member.state == "gathered" or member.message.made == "event" or member.is_edited:
            yield row.message.uid, True  # its fate is in other messages, so it equals that of no other row
        for (target, _), rounds in group_by(member.sent, lambda sent: (sent.delivery.target, sent.delivery.nr)).items():
            yield target, _is_final(rounds)


def _is_final(rounds: Sequence[Sent]) -> bool:
    """Whether a row can no longer simply be replaced: its uncorrected content may have reached the target, or a person
    has decided on it.
    """
    own = [sent for sent in rounds if sent.position is None or not sent.is_given_up]  # a row may have left its part
    return not own or not all(map(_is_replaceable, own))


def _is_replaceable(sent: Sent) -> bool:
    return not sent.edited_at and (sent.is_unsent or PROCESSED_KEY in sent.delivery.values)
