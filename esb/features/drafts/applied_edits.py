"""Remembers the applied drafts of a file until a deployed file contains them, so that their loss is noticed."""

import sqlite3
from collections.abc import Iterator, Mapping

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from esb.config.locations import bus_data_folder
from esb.config.model import Config
from esb.config.toml import syntax
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.reader import query_store
from esb.engine.store.sqlite.locations import find_stores
from esb.features.drafts import queries

Settings = dict[tuple[str, ...], object]


class AppliedEdits(Struct, frozen=True, kw_only=True):
    """The edits of one configuration file that were applied through drafts.

    `base` is the text before the first edit, and `written` the text after the last. `draft` restores the edits after a
    deployment has taken them back.
    """

    file: str
    base: str
    written: str
    authors: list[str]
    modified_ns: int
    draft: str = ""

    @property
    def id(self) -> str:
        return f"applied.{self.draft or self.file}"

    @property
    def title(self) -> str:
        return f"edits that {' and '.join(self.authors)} made on the page"

    def are_in(self, config: Config) -> bool:
        """Whether a configuration contains all of these edits, in whichever file and layout."""
        before = _read_settings(self.base)
        after = _read_settings(self.written)
        own = _read_settings(config.file_texts.get(self.file, ""))
        others = {key: value for text in config.file_texts.values() for key, value in _read_settings(text).items()}
        found = {key: value for key, value in others.items() if key in after} | own
        return all(_has_edit(before.get(key), after.get(key), found.get(key)) for key in before | after)


def _read_settings(text: str) -> Settings:
    return dict(_flatten(syntax.parse(text, ""), ()))


def _flatten(section: Mapping[str, object], path: tuple[str, ...]) -> Iterator[tuple[tuple[str, ...], object]]:
    for key, value in section.items():
        if isinstance(value, Mapping):
            yield from _flatten(value, (*path, key))
        else:
            yield (*path, key), value


def _has_edit(before: object, after: object, found: object) -> bool:
    """Whether the value `found` contains the edit from `before` to `after`. A list may have further items."""
    if isinstance(before, list) and isinstance(after, list) and isinstance(found, list) and found != before:
        edited = [item for item in (*before, *after) if (item in before) != (item in after)]
        return all((item in found) == (item in after) for item in edited)
    return after in (before, found)


def read_modified_ns(config: Config, file: str) -> int:
    path = config.folder / file
    return path.stat().st_mtime_ns if path.is_file() else 0


def read_applied(db: sqlite3.Connection) -> list[AppliedEdits]:
    return [msgspec.json.decode(row.about, type=AppliedEdits) for row in queries.read_drafts(db, "applied")]


def save_applied(transaction: Transaction, edits: AppliedEdits) -> None:
    queries.put_record(transaction, queries.DraftRow(edits.id, "applied", 1, msgspec.json.encode(edits)))


def add_applied(transaction: Transaction, edits: AppliedEdits) -> None:
    """Saves an applied edit, joined with the earlier edits of the file that it builds on."""
    for earlier in read_applied(transaction.db):
        if earlier.id == edits.id and earlier.written in (edits.base, edits.written):
            edits = replace(edits, base=earlier.base, authors=list(dict.fromkeys(earlier.authors + edits.authors)))
    if edits.authors:
        save_applied(transaction, edits)


def describe_taken_back(before: Config, after: Config) -> list[str]:
    """Returns a warning for each applied edit that `before` contains and `after` lacks. Blocks."""
    stores = find_stores(bus_data_folder(after.data_folder))
    applied = query_store(stores.get(1) or stores[min(stores)], read_applied) if stores else []
    return [
        f"{edits.file} takes back {edits.title}"
        for edits in applied
        if edits.are_in(before) and not edits.are_in(after)
    ]
