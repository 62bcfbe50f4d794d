"""The search at the end of an erasure. A request waits for it only for a while, and the next one lets it go on."""

import asyncio
import re
import sqlite3
from collections.abc import Collection, Iterator, Mapping
from functools import partial
from typing import Final, TypedDict

import msgspec

from esb.admin.api.merge_rules import Identity, Listed
from esb.admin.control_bus import ControlBus
from esb.config.model import Config
from esb.config.sections.files.config_files import TEST_FILES
from esb.config.sections.part_keys import part_keys
from esb.engine.store.outbox.rows import MAYBE_SENT_NOTE
from esb.engine.store.parts.registry import require_alone
from esb.errors import EsbError
from esb.features.erasure.store.content_search import ContentSearch
from esb.features.erasure.store.full_search import Finds, FullSearch
from esb.features.erasure.store.subject import ERASED, Subject
from esb.features.erasure.store.tokens import UNUSED_KEY_ADVICE, Tokens, read_tokens
from esb.message.values.value_rules import usual_spellings

REQUEST_S: Final = 10.0
"""Seconds that one request of a running bus searches. Workers and nodes have a limited time to answer."""
INBOX_NOT_SEARCHED: Final = "its messages wait for their home, and cannot be searched. See esb nodes"

_FIELD: Final = re.compile(r"""(\w+)["']?\]?\)*\s*\}""")
_WHAT: Final = {
    "route": "messages have the value",
    "store": "rows of the store have the value",
    "files": "files of the data folder have the value",
    "binary": "bodies without the key are binary or damaged, and cannot be searched",
    "other-files": "files of the data folder are binary or cannot be read",
    "tests": "files of tests have the value",
    "other-tests": "files of tests are binary or cannot be read",
    "other-drafts": "samples in drafts are binary, and cannot be searched",
    "tokens": "the tokens and hashes of the value cannot be computed",
    "tokens-of": f"tokens or hashes of a key that the search did not use may be the person's. {UNUSED_KEY_ADVICE}",
    "keys": "the key cannot be computed for messages that lack it",
    "broker": "its queues cannot be searched, and may still have erased deliveries",
    "inbox": INBOX_NOT_SEARCHED,
    "search": "the search has failed",
}
_OF_ROUTES: Final = ("route", "binary", "keys", "inbox")
"""The kinds of places that are named after a route."""
_KNOWN_BEFORE: Final = ("tokens", "keys", "inbox")
"""The kinds of places that are known before the search begins."""
_DROPPED: Final = """SELECT d.note FROM message m JOIN delivery d ON d.message = m.id WHERE m.cause = 'erased'
AND d.state = 'dropped' AND d.maybe_sent"""


class Remainder(TypedDict):
    """A place that still has the erased value, or that was not searched. `examples` are ids of messages, or names of
    files.
    """

    name: Identity[str]
    what: str
    count: int
    columns: list[str]
    examples: list[str]


class Proof(TypedDict):
    """The result of the search for what an erasure has left. It is complete once `is_searched` is true. `accepted` are
    the places that the request has named. `labels` are the names behind which a short value was searched; "" for a
    longer one.
    """

    is_searched: bool
    remains: list[Remainder]
    accepted: list[Remainder]
    labels: Listed[str]


class FinalSearch:
    """Searches one store and its files, step by step, for what an erasure has left of a subject's value."""

    def __init__(self, config: Config, subject: Subject, without_keys: Collection[tuple[str, int]] = ()) -> None:
        labels = sorted({subject.name, *_field_names(config, subject.name)})
        tokens = read_tokens(config)
        value = subject.value
        texts = {*subject.spellings, *usual_spellings(value), value.lower(), value.upper()}
        self._content = ContentSearch(subject, labels, tokens.compute(texts))
        self._new_search = partial(FullSearch, config.data_folder, subject.name, self._content)
        self._search = self._new_search()
        if tokens.problems:
            self._search.places["tokens", ""] = Finds(examples=list(tokens.problems), count=len(tokens.problems))
        self._search.places |= {("keys", route): Finds(count=count) for route, count in without_keys}
        self._new_steps = partial(self._search_all, config, tokens, value)
        self._steps = self._new_steps()
        self._divided: set[int] = set()
        self._labels = "" if subject.is_distinct else ", ".join(labels)
        self._names = config.names
        self._turn = asyncio.Lock()
        self.is_done = False
        self.recorded = ""
        """The last result that the journal has."""

    def add_inboxes(self, counts: Mapping[str, int]) -> None:
        """Reports inbox queues as places that were not searched, if they had messages before the search began."""
        self._search.places |= {("inbox", name): Finds(count=count) for name, count in counts.items()}

    def _search_all(self, config: Config, tokens: Tokens, value: str) -> Iterator[None]:
        find = tokens.finder_of_others(value)
        others = set[str]()
        self._content.on_content = lambda data: others.update(find(data))
        yield from self._search.steps()
        # Not those of the tests, which have keys of their own.
        self._search.places |= {("tokens-of", head): Finds(count=1) for head in others}
        yield from self._search.search_tests((config.folder / TEST_FILES).parent)

    async def proceed(self, control: ControlBus) -> None:
        """Continues the search, in a running bus for a limited time. It goes on when the caller stops waiting."""
        await asyncio.shield(self._proceed(control))

    async def _proceed(self, control: ControlBus) -> None:
        loop = asyncio.get_running_loop()
        until = loop.time() + REQUEST_S
        async with self._turn:
            if self.is_done:
                return
            try:
                while await asyncio.to_thread(next, self._steps, True) is None or await self._divide_parts(control):
                    if control.bus is not None and loop.time() > until:
                        return
                if control.config.bus.broker != "embedded":
                    queued = await control.query(_count_queued)
                    if queued:
                        self._search.places["broker", ""] = Finds(count=queued)
            except (EsbError, sqlite3.Error, OSError, ValueError, msgspec.DecodeError) as error:
                self._search.places["search", ""] = Finds(examples=[str(error)], count=1)
            self.is_done = True

    async def _divide_parts(self, control: ControlBus) -> bool:
        """Divides the parts of many rows that have the value, and begins the search again, so that it names the right
        rows. Returns whether there were such parts.
        """
        parts = self._search.parts - self._divided
        if not parts:
            return False
        await control.query(require_alone, sorted(parts))
        self._divided |= parts
        known = {place: finds for place, finds in self._search.places.items() if place[0] in _KNOWN_BEFORE}
        self._search = self._new_search()
        self._search.places |= known
        self._steps = self._new_steps()
        return True

    def describe(self, accepted: Collection[str]) -> Proof:
        places = sorted(self._search.places.items()) if self.is_done else []
        found = [self._describe_place(kind, name, finds) for (kind, name), finds in places]
        return {
            "is_searched": self.is_done,
            "remains": [item for item in found if item["name"] not in accepted],
            "accepted": [item for item in found if item["name"] in accepted],
            "labels": self._labels,
        }

    def _describe_place(self, kind: str, name: str, finds: Finds) -> Remainder:
        examples = finds.examples if kind in ("route", "binary") else list(map(self._without_value, finds.examples))
        shown = self._names.shown("route", name) if kind in _OF_ROUTES else name
        return {
            "name": f"{kind}.{shown}" if shown else kind,
            "what": _WHAT[kind],
            "count": finds.count,
            "columns": sorted(finds.columns),
            "examples": examples,
        }

    def _without_value(self, path: str) -> str:
        return "/".join(f"({ERASED})" if self._content.is_in(name.encode()) else name for name in path.split("/"))


def _field_names(config: Config, key: str) -> set[str]:
    """Returns the names of the fields from which routes compute a business key: `no` for `{body.customer.no}`."""
    texts = (keys.get(key, "") for route in config.routes.values() for keys in (route.keys, part_keys(route)))
    return {name for text in texts for name in _FIELD.findall(text)}


def _count_queued(db: sqlite3.Connection) -> int:
    """The number of erased deliveries that the broker may have."""
    return sum(note == MAYBE_SENT_NOTE for (note,) in db.execute(_DROPPED))
