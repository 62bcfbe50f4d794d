"""Gives each guess that is made while a message is split to the part that it is about."""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any

from msgspec.structs import replace

from esb.engine.routing.guesses.doubt_review import DoubtReview, call_with_rows
from esb.engine.routing.guesses.doubts import Doubt
from esb.message.guesses import Guess
from esb.message.message import Message

ReadAhead = Callable[[bytes], bool]
"""Gets a `GuessedRows.sign`, and returns whether the body has it and was read."""


class PartDoubts:
    """Collects the guesses that are made while one message is split, and assigns each to its part as a doubt.
    `of_parts` has the doubts by the number of their part.
    """

    def __init__(self, review: DoubtReview, whole: Message) -> None:
        self._review = review
        self._whole = whole
        self._new: list[Doubt] = []
        self._signs: set[bytes] = set()
        self._knows_all_rows = False
        self.of_parts: dict[int, tuple[Doubt, ...]] = {}

    def keep(self, guess: Guess) -> None:
        """Collects a guess about the data that was made while a split read the body, to attach it to its part later.

        That happens with the next part. Of a guess that is no notice yet it keeps only the pattern (`sign`) for which
        the rest of the body is searched.
        """
        if guess.rows is not None and self._knows_all_rows:
            return
        if guess.is_notice:
            self._new.append(Doubt.of(guess))
        else:
            self._signs.add(b"" if guess.rows is None else guess.rows.sign)

    def keep_early(self, guess: Guess) -> None:
        """Records a guess about the data from a pass over the body before the split, if it concerns the whole message:
        it names a place, and no rows.
        """
        if guess.place and guess.rows is None:
            self.keep(guess)

    def follow[T](self, parts: Iterable[T], read_ahead: ReadAhead) -> Iterator[T]:
        """Yields the parts, and assigns to each the guesses that were made while it was read. `read_ahead` reads all
        parts once more, when only later rows can show that one is wrong. Raises MessageError for a doubt of the whole
        message.
        """
        number = 0
        for number, part in enumerate(parts, 1):
            if self._new:
                self._assign(number, is_end=False)
            if self._signs:
                self._read_ahead(read_ahead, number)
            yield part
        self._assign(number, is_end=True)

    def require_none(self) -> None:
        """Checks the doubts that are left at the end of a split and belong to no part. Raises MessageError if one must
        hold the whole message.
        """
        self._assign(0, is_end=True)

    def add_differing(self, doubt: Doubt, list_items: Callable[[], Sequence[Any]]) -> None:
        """Attaches a warning about suspicious input rows to those parts of a split that would differ without the rows.

        `list_items` computes the items of the split.
        """
        assert doubt.rows is not None
        items = list(map(repr, list_items()))
        others = _list_others(doubt, items, list_items)
        unchanged = set(others)
        numbers = [number for number, item in enumerate(items, 1) if item not in unchanged]
        if not numbers:
            self._review.explain(doubt)
        if not others or len(numbers) != len(items) - len(others):  # they also have values of other rows
            doubt = replace(doubt, rows=replace(doubt.rows, foot=0))
        self._add_rows(doubt, numbers)

    def _read_ahead(self, read_ahead: ReadAhead, number: int) -> None:
        """Reads the whole body in advance to find all rows that were read with a probably wrong guess, and attaches
        these doubts to their parts.
        """
        has_read = read_ahead(b"|".join(self._signs))
        self._signs.clear()
        if not has_read:
            return
        self._knows_all_rows = True
        self._new = [doubt for doubt in self._new if doubt.rows is not None and doubt.rows.numbers]
        self._assign(number, is_end=False)

    def _assign(self, number: int, *, is_end: bool) -> None:
        """Attaches the new warnings about doubtful data to the parts that they concern, or to the whole split message.

        `number` is that of the last part that was read. The part before it is still unplanned, except at the end.
        """
        doubts = self._new
        self._new = []
        first_unplanned = number if is_end else number - 1
        for doubt in doubts:
            if doubt.rows is not None:
                numbers = doubt.rows.numbers or [number]
                if min(numbers) < first_unplanned and min(numbers) not in self.of_parts:
                    self._review.report(doubt, self._whole.uid)
                self._add_rows(doubt, numbers)
            elif is_end or doubt.text:  # a release of a part would not evaluate `carry` again
                self._hold_whole(doubt)
            else:
                self._add(doubt, number)

    def _hold_whole(self, doubt: Doubt) -> None:
        """Raises MessageError if this doubt must hold the whole message."""
        error = self._review.warnings.find_error([doubt], self._whole)
        if error is not None:
            raise error

    def _add_rows(self, doubt: Doubt, numbers: Sequence[int]) -> None:
        """Attaches a doubt about some rows of the input to the parts with these numbers, unless it is waived or
        resolved.
        """
        assert doubt.rows is not None
        if self._review.is_open(doubt, self._whole):
            for number in numbers:
                self._add(replace(doubt.with_numbers((number,)), is_of_part=True), number)

    def _add(self, doubt: Doubt, number: int) -> None:
        known = self.of_parts.get(number, ())
        if doubt not in known:
            self.of_parts[number] = (*known, doubt)


def _list_others(doubt: Doubt, items: Sequence[str], list_items: Callable[[], Sequence[Any]]) -> list[str]:
    """Finds the items of a split that suspicious input rows do not affect, and returns their `repr`.

    These are the items that are made without those rows. If a step needs the rows as totals, they are the items that do
    not change when the rows come twice.
    """
    assert doubt.rows is not None
    others = call_with_rows(doubt, list_items, times=0)
    if others is not None or doubt.rows.is_misread:
        return list(map(repr, others or ()))
    before = Counter(items)
    after = Counter(map(repr, call_with_rows(doubt, list_items, times=2) or ()))
    return [item for item in items if before[item] == after[item]]
