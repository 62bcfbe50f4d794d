"""Reads what the preview of a replay needs of each selected item."""

import sqlite3
from collections.abc import Sequence
from functools import cache, partial

from msgspec import Struct
from msgspec.structs import replace

from esb.admin.held.release_preview import StoredRequests, read_requests
from esb.admin.repair.families import Family, FamilyReader, Sent
from esb.admin.repair.selected import find_owner
from esb.admin.store.dead_letter_queries import DeadLetter, read_by_row
from esb.admin.store.replay import Selected
from esb.config.model import Config
from esb.engine.staged.repeated_requests import has_succeeded
from esb.engine.store.outbox.corrected_ids import find_outcome
from esb.engine.store.outbox.engine_queries import body_sha256
from esb.engine.store.sqlite.body_table import file_of
from esb.engine.store.staged.open_messages import messages_with_answers
from esb.engine.store.staged.stages import OpenMessage


class StoredItem(Struct, frozen=True):
    """The stored data needed to preview the replay of one item. A message that ended in planning has no `sent`."""

    letter: DeadLetter
    message: OpenMessage
    sent: Sent | None = None
    family: Family | None = None
    sent_sha256: bytes | None = None
    requests: StoredRequests | None = None
    is_outcome_unknown: bool = False


def read_stored(db: sqlite3.Connection, items: Sequence[Selected], config: Config | None = None) -> list[StoredItem]:
    """Reads the stored messages and deliveries that are needed to preview a replay of the selected items.

    Leaves out pruned items. With `config` the previews also compare the requests that its targets build.
    """
    reader = FamilyReader(db, config)
    read_family = cache(reader.read_family)
    found = []
    for item in items:
        letter = read_by_row(db, "message" if item.is_message else "delivery", item.row)
        if letter is not None and item.is_message:
            (message,) = messages_with_answers(db, [item.row], partial(file_of, db))
            requests = read_requests(db, partial(file_of, db), item.row)
            message = message if requests is None else _without_refusals(message)
            family = read_family(item.row) if message.made == "part" else None
            found.append(StoredItem(letter, message, family=family, requests=requests))
        elif letter is not None:
            for sent in reader.read_round(item.row):
                family = read_family(reader.find_head(sent.delivery.message))
                if family is not None:
                    owner = find_owner(family, sent.delivery)
                    sha256 = body_sha256(db, sent.delivery.body_file) if sent.delivery.body_file else None
                    stored = StoredItem(letter, owner.message, sent, family, sent_sha256=sha256)
                    is_unknown = sent.state in ("dead", "parked") and find_outcome(db, sent.delivery) == "unknown"
                    found.append(replace(stored, is_outcome_unknown=is_unknown))
    return found


def _without_refusals(message: OpenMessage) -> OpenMessage:
    """Returns the message without the answers to its failed requests, because a release sends these again."""
    recorded = {about: answer for about, answer in message.recorded.items() if has_succeeded(answer, once=False)}
    return replace(message, answers={}, recorded=recorded)
