"""Parses and checks the parameters of admin requests, and defines the errors for wrong ones."""

import re
import shlex
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any, Final, cast, get_args

from esb.admin.api.name_fields import show_scoped, translate_names
from esb.admin.request_types import Action, ActionWithReason, Continued, Limited, Selecting, SelectingAll
from esb.admin.request_values import BadRequest as BadRequest
from esb.admin.request_values import check_unicode as check_unicode
from esb.admin.request_values import parse_time as parse_time
from esb.admin.store.dead_letter_queries import Selection
from esb.admin.store.message_queries import QUEUE_STATES, HeldKind, HeldQueue
from esb.clock import SystemClock
from esb.config.toml.diagnostics import suggest_word
from esb.engine.store.journal_chain import OperatorAction
from esb.errors import EsbError
from esb.message.part_names import NO_NAMES, Names
from esb.plugin.option_types import Duration

KINDS: tuple[HeldQueue, ...] = tuple(QUEUE_STATES)
ONLY_ROUTES: Final = "only_routes"
"""The field of a request with the names of the routes that it is limited to. No caller can send it."""
WITHHELD: Final = "payloads_withheld"
"""The field in which a limited response says that it has no payloads."""

SELECTION_OPTIONS: Final = frozendict(
    route="--route",
    target="--target",
    group="--group",
    since="--since",
    until="--until",
    table="--config-hash",
)
"""The fields of a request that are options of a command too."""


class NotFound(EsbError):
    """The requested object does not exist."""

    code = "C404"
    admin_status = 404


class NotStored(NotFound):
    """The requested message was accepted, and is in no store."""

    code = "C407"


class DraftOutdated(EsbError):
    """A draft of the configuration does not fit the request or the files on disk."""

    code = "C950"
    admin_status = 409


class UnknownName(EsbError):
    """The request names a route, target, source or state that does not exist."""

    code = "C420"
    admin_status = 404


class NodeStateUnknown(EsbError):
    """esb cannot tell now whether a node is alive, so it does not treat the node as dead."""

    code = "C421"
    admin_status = 409


class SourceNotClosed(EsbError):
    """A source is not known to be closed in every worker and node."""

    code = "C900"
    admin_status = 409


class BusNotRunning(EsbError):
    """This command needs a running bus."""

    code = "C503"
    admin_status = 409


class Forbidden(EsbError):
    """The user lacks the role or the right for this request."""

    code = "C403"
    admin_status = 403


def parse_kind(request: Mapping[str, Any]) -> HeldKind:
    """The kind of dead letters: dead, parked, quarantine, or held for all three. Raises NotFound."""
    if request["kind"] not in (*KINDS, "held"):
        raise NotFound(f"{request['kind']!r:.20} is none of {', '.join(KINDS)}, held")
    return cast(HeldKind, request["kind"])


def check_name(kind: str, name: Any, known: Iterable[str], renamed: Names = NO_NAMES) -> str:
    """Returns the name if it is among the `known` ones. Otherwise raises UnknownName, which suggests the most similar
    name as the configuration writes it.
    """
    names = list(known)
    if name not in names:
        name, *names = (show_scoped(renamed, item, kind) for item in (name, *names))
        raise UnknownName(
            f"there is no {kind} {name!r:.60}; {suggest_word(name, names) if names else 'none is defined'}"
        )
    return str(name)


def parse_only_routes(request: Mapping[str, Any]) -> tuple[str, ...] | None:
    """The routes that a request is limited to; None without a limit."""
    return tuple(request[ONLY_ROUTES]) if ONLY_ROUTES in request else None


def parse_past_time(value: Any, now: float | None = None) -> float | None:
    """Like `parse_time`, and a duration such as `3d` means that long ago. Raises BadRequest."""
    with suppress(ValueError):
        age_s = Duration.parse(value)
        return max(0.0, (SystemClock().now() if now is None else now) - age_s)
    try:
        return parse_time(value)
    except BadRequest as error:
        raise BadRequest(f"{error}, or a duration such as 24h or 7d") from None


def parse_selection(request: Mapping[str, Any]) -> Selection:
    """The selected dead letters by ids, group, time range, route and target; without any of these all are selected."""
    return Selection(
        ids=tuple(sorted({str(item) for item in request.get("ids") or ()})),
        fingerprint=request.get("group") or None,
        route=request.get("route") or None,
        routes=parse_only_routes(request),
        target=request.get("target"),
        since=parse_past_time(request.get("since")),
        until=parse_past_time(request.get("until")),
    )


def parse_required_selection(request: SelectingAll) -> Selection:
    """The selection for a command that changes something. Raises BadRequest when everything is selected without
    `all`."""
    selection = parse_selection(request)
    ranged = selection.since is not None or selection.until is not None
    if not (selection.ids or selection.fingerprint or ranged or request.get("all")):
        raise BadRequest("nothing is selected. Select items by ids, a group, a time range, or all")
    return selection


def parse_action(request: Action | ActionWithReason, name: str) -> OperatorAction:
    """The action with the person and the reason, for the journal."""
    return OperatorAction(what=name, actor=request.get("actor", ""), why=request.get("reason", ""))


def parse_integer(value: str | None) -> int | None:
    """A whole number; None when it is missing."""
    try:
        return int(value) if value else None
    except ValueError:
        raise BadRequest(f"{value!r:.40} is not an integer") from None


def parse_limit(request: Limited, default: int) -> int:
    """Returns the number of entries that a request for a list allows, or the default. Raises BadRequest."""
    if "limit" not in request:
        return default
    limit = request["limit"]
    if not 1 <= limit <= 10_000:
        raise BadRequest("limit must be 1 to 10000")
    return limit


def parse_cursor(request: Continued, node: str) -> tuple[int, int] | None:
    """Reads this node's position from the paging cursor: the last delivery row and the last message row of the previous
    page.

    A cursor has these rows for each node with more results (`NODE:12-7,...`). Returns None when this node has no more.
    """
    text = str(request.get("after") or "")
    if not text:
        return 0, 0
    cursors: dict[str, tuple[int, int]] = {}
    for item in text.split(","):
        match = re.fullmatch(r"(.+):(\d{1,18})-(\d{1,18})", item, re.ASCII)
        if match is None:
            raise BadRequest("after must be a value from a response")
        cursors[match[1]] = int(match[2]), int(match[3])
    return cursors.get(node)


def format_cursor(node: str, rows: tuple[int, int]) -> str:
    """The cursor for the next page of this node."""
    return f"{node}:{rows[0]}-{rows[1]}"


def show_selection(request: Mapping[str, Any], names: Names) -> dict[str, Any]:
    """A selection with the written names, for a command."""
    return dict(translate_names(request, Selecting, names))


def list_selection_options(request: Mapping[str, Any]) -> list[str]:
    """The options of a command, with their values, for the fields of a selection other than its IDs."""
    return [f"{option} {shlex.quote(request[name])}" for name, option in SELECTION_OPTIONS.items() if request.get(name)]


def selection_command(request: Mapping[str, Any], verb: str) -> str:
    """The command that selects the same items."""
    kind = request["kind"]
    group = {"delivered": "messages", "waiting": "waiting"}.get(kind, "held")
    options = list_selection_options(request)
    ids = [shlex.quote(name) for name in request.get("ids") or ()]
    selected = ids or options or ([] if request.get("changed") else ["--all"])
    narrowed = [f"--kind {kind}"] if kind in get_args(HeldQueue) and not ids else []
    seen = [f"--seen {shlex.quote(request['seen'])}"] if request.get("seen") else []
    return " ".join([f"esb {group} {verb}", *narrowed, *selected, *seen])
