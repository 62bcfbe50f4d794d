"""Matches the stored rows of a split message with the corrected rows, which splitting it again with the running
configuration gives.

It also decides whether a wrong match could do harm. Among rows with the same delivery state at each target (the same
fate) it does none: the target gets each corrected row once in any case.
"""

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
    """The counterpart of a stored row after its message is split again: the position of the new row that replaces it.

    Without a position, the `doubt` says why the stored row must not be sent.
    """

    position: int | None
    doubt: Cause | None = None


class RowPartners:
    """Matches the stored rows of a split message, such as the lines of a file, with the rows that splitting it again
    gives.

    Its methods block.
    """

    def __init__(self, whole: FamilyMember, match: RowMatch, count: int) -> None:
        self._whole = whole
        self._match = match
        self._count = count
        self._is_in_place = match.are_in_place()

    def find(self, at: int, command: Command) -> Partner:
        """Returns which row of the new split replaces the stored row at position `at`, with any doubt about that
        match.
        """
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
        """Whether a replay may send rows whose row numbers have changed in the new split, although a target may have
        got the old numbers.

        All rows must have the same delivery state. If all are delivered, the command must be one that overwrites.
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
        """The delivery state of each stored row, by its position: its targets, each with whether the old content can no
        longer be replaced there.
        """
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
    """Whether it is too late to replace the content of a row's delivery: the old content may have reached the target,
    or a person has edited or discarded it.

    `rounds` are the first sending of the delivery and its repeats.
    """
    own = [sent for sent in rounds if sent.position is None or not sent.is_given_up]  # a row may have left its part
    return not own or not all(map(_is_replaceable, own))


def _is_replaceable(sent: Sent) -> bool:
    return not sent.edited_at and (sent.is_unsent or PROCESSED_KEY in sent.delivery.values)
