"""The requests about subjects. They are all posted, so that no value is in an address."""

from typing import Required, TypedDict

from esb.admin.control_bus import ControlBus
from esb.admin.request_parsing import BadRequest, BusNotRunning, check_name
from esb.admin.request_types import Action, ActionWithReason
from esb.admin.store import message_keys
from esb.engine.store.store import Store
from esb.features.erasure.erasures import Erasures, describe_sources
from esb.features.erasure.store.subject import Subject

MAX_SUBJECT_CHARS = 1000


class SubjectRequest(Action, total=False):
    """A request to find the messages of a subject.

    `subject` is `NAME=VALUE`. `links` are those of the response before: they lead each store to the messages that it
    has made of those in other stores.
    """

    subject: Required[str]
    links: list[str]


class ExportRequest(SubjectRequest, total=False):
    """A request to export the messages of a subject.

    `unmask` is the reason for showing hidden values, `key` a key of `[bus] unmask`.
    """

    unmask: str | None
    key: str


class SearchRequest(Action, total=False):
    """A request to search for what an erasure has left.

    `receipt` is the id under which all stores record the erasure. `accept` names places of the receipt that are no
    obstacle to it, for the given reason.
    """

    subject: Required[str]
    receipt: str
    accept: list[str]


class EraseRequest(SearchRequest, total=False):
    """A request to erase the messages of a subject.

    `links` are those of `/subject/find`. The link `origin:ID` adds a message that has no key of the subject.
    """

    links: list[str]


class KeysRequest(Action):
    """A request to compute the business key `name` for older messages."""

    name: str


class HoldScope(TypedDict, total=False):
    """What a legal hold covers: a subject as `NAME=VALUE`, or a route."""

    subject: str | None
    route: str | None


class HoldRequest(ActionWithReason, HoldScope):
    """A request to place a legal hold with this name."""

    name: str


class ReleaseHoldRequest(ActionWithReason):
    """A request to end the legal hold with this name."""

    name: str


async def parse_subject(control: ControlBus, text: str) -> Subject:
    """Parses `NAME=VALUE` as a subject.

    Raises BadRequest, which does not repeat the value, and UnknownName for a key that neither a route nor a stored
    message has: a slip must not look like an erasure.
    """
    name, _, value = text.partition("=")
    if not name.strip() or not value.strip() or len(text) > MAX_SUBJECT_CHARS:
        raise BadRequest(f"name the subject by a business key of up to {MAX_SUBJECT_CHARS} characters: customer=4711")
    await check_key(control, name)
    return Subject(name, value)


async def check_key(control: ControlBus, name: str) -> None:
    """Raises UnknownName for a business key that neither a route nor a stored message has."""
    known = describe_sources(control.config, control.access.bodies).keyed_routes
    if name not in known and not await control.query(message_keys.has_name, name):
        check_name("business key", name, known)


def require_store(control: ControlBus) -> tuple[Store, Erasures]:
    """The open store with its erasures. Raises BusNotRunning where it is read-only."""
    store = control.access.store
    if store is None:
        raise BusNotRunning("this request needs the store, which is read-only here")
    return store, Erasures(store) if control.bus is None else control.bus.parts[Erasures]
