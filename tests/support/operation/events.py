"""Draws the events of a week. They depend only on the job and the seed, never on what a bus has done."""

from collections.abc import Iterator
from random import Random
from typing import Any, NamedTuple

from support.operation.jobs import JOBS, KNOWN_ZIP, SHOPS, Row

DAYS = ("Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun")
REPAIRS = ("release", "release", "discard", "discard", "edit", "complete_lookup", "restart", "clear_bad_folder")


class Week(NamedTuple):
    job: str
    seed: int

    def __str__(self) -> str:
        return f"{self.job}-{self.seed:02}"


class Event(NamedTuple):
    """`action` is a method of `Site`."""

    action: str
    arguments: tuple[Any, ...] = ()
    remark: str = ""


class Turn(NamedTuple):
    """Events that follow each other at once. Then the bus works, and the releases are compared."""

    day: str
    events: list[Event]

    def __str__(self) -> str:
        return f"{self.day} {', '.join(f'{event.action} {event.remark}'.strip() for event in self.events)}"


def draw_turns(week: Week) -> list[Turn]:
    draw = _Draw(week)
    return [Turn(name, events) for number, name in enumerate(DAYS) for events in draw.day(number)]


class _Draw:
    def __init__(self, week: Week) -> None:
        self._job, self._random = JOBS[week.job], Random(str(week))
        self._sends_all = self._job.sender in ("list", "table")
        count = self._job.list_rows if self._sends_all else 4
        self._articles = [
            Row(f"A-{number:03}", SHOPS[number >= 0.75 * count], "1", f"{number + 1}.90", KNOWN_ZIP, "", "fragile")
            for number in range(count)
        ]
        self._is_dated = week.seed % 2 == 1
        """Whether each row has the day of its export, so that no row equals one of the day before."""
        self._is_tidy = week.seed % 5 == 4
        """Whether the operator clears up each evening."""
        self._has_fault = False

    def day(self, number: int) -> Iterator[list[Event]]:
        """On Sunday all faults end, and the operator clears up."""
        chance, is_last = self._random.random, number == len(DAYS) - 1
        morning = [Event("night")] if number else []
        if not is_last and chance() < 0.4:
            morning.append(self._begin_fault())
        rows = self._change_rows(number)
        if not is_last and chance() < 0.4:
            yield [*morning, self._send_bad_data(rows, number)]
            if chance() < 0.5:
                yield [Event("send", (rows,), "corrected")]
        else:
            yield [*morning, Event("send", (rows,))]
        if self._has_fault and (is_last or chance() < 0.5):
            self._has_fault = False
            yield [Event("end_faults")]
        if is_last or self._is_tidy:
            yield [Event("discard"), Event("clear_bad_folder")]
        elif chance() < 0.7:
            yield [Event(self._random.choice(REPAIRS))]

    def _begin_fault(self) -> Event:
        """A fault concerns the rows with a word: one article, one shop, or all for ""."""
        self._has_fault = True
        sku, shop = self._random.choice(self._articles)[:2]
        faults = [("go_down", ())]
        if self._job.receiver != "folder":
            faults += 2 * [("refuse", (sku,))]
        if self._job.receiver == "api":
            word = self._random.choice([sku, shop, ""])
            faults += [("answer", (503, shop)), ("answer", (self._random.choice([401, 403, 429, 500, 504]), word))]
        action, arguments = self._random.choice(faults)
        return Event(action, arguments, " ".join(map(str, arguments)))

    def _change_rows(self, day: int) -> list[Row]:
        """Three articles change each day. Now and then one leaves a list."""
        if self._sends_all and self._random.random() < 0.3:
            self._articles.remove(self._random.choice(self._articles))
        changed = self._random.sample(range(len(self._articles)), 3)
        for at in changed:
            note = self._random.choice(["", "für Köln", "urgent"])
            self._articles[at] = self._articles[at]._replace(qty=str(10 + day), note=note)
        rows = self._articles if self._sends_all else [self._articles[at] for at in changed]
        return [row._replace(day=str(20260302 + day) if self._is_dated else "") for row in rows]

    def _send_bad_data(self, rows: list[Row], day: int) -> Event:
        """No sender escapes its values, so the last flaw makes a whole request or file unreadable."""
        flaws = [("qty", "many"), ("zip", f"NEW{day}"), ("note", "Łódź"), ("note", '"<')]
        if self._job.receiver == "folder" and self._sends_all:  # these jobs have no map
            flaws = flaws[2:]
        (field, value), chosen = self._random.choice(flaws), self._random.choice(rows)
        flawed = [row._replace(**{field: value}) if row is chosen else row for row in rows]
        return Event("send", (flawed,), f"{chosen.sku} with {field} {value}")
