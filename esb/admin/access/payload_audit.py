"""Writes each view of message content to the journal, with its user."""

import logging
from collections.abc import Mapping, Sequence
from typing import Any, Final

from esb.admin.access.message_excerpts import list_example_ids
from esb.admin.access.refusal_journal import WriteAction
from esb.admin.access.rights import Principal
from esb.admin.endpoints import Endpoint
from esb.admin.serializers import to_plain
from esb.clock import Clock
from esb.engine.store.journal_chain import OperatorAction
from esb.errors import Busy, EsbError

log = logging.getLogger("esb.admin")

VIEW_ACTION: Final = "view payloads"
EXAMPLES_ACTION: Final = "view keys"
REPEAT_S: Final = 600.0
"""Live pages repeat their requests, so an equal view is recorded only once in this time. A POST is recorded each
time: its result depends on its body, which no record has."""
MAX_NAMED_IDS: Final = 100
_SUBJECT_PARAMETERS: Final = ("route", "target", "name")


class PayloadAudit:
    """Writes to the audit log who has seen message content through the API, the page or a command. The supervisor
    records the responses that it relays.
    """

    def __init__(self, write: WriteAction, clock: Clock) -> None:
        self._write = write
        self._clock = clock
        self._recorded: dict[tuple[str, str, str], float] = {}

    async def record(self, caller: Principal, endpoint: Endpoint, parameters: Mapping[str, Any], response: Any) -> None:
        """Records a response with payloads. Raises Busy when it must not be shown for lack of a record. The admin key
        and the socket are then only logged: an operator must be able to inspect a bus with a full disk."""
        if has_payloads(endpoint, parameters, response):
            await self._record(caller, endpoint, VIEW_ACTION, describe_view(endpoint, parameters, response))

    async def record_reasons(
        self, caller: Principal, endpoint: Endpoint, parameters: Mapping[str, Any], response: Any
    ) -> Any:
        """Records a user's view of reasons, which may have values, in a response without other payloads. Returns the
        response, and without a record one without the reasons: a status is needed most when the store fails."""
        if not caller.name or has_payloads(endpoint, parameters, response):
            return response
        plain = to_plain(response)
        if (hidden := endpoint.withhold(plain)) != plain:
            try:
                await self._record(caller, endpoint, VIEW_ACTION, describe_view(endpoint, parameters, plain))
            except Busy:
                return hidden
        return response

    async def record_examples(
        self, caller: Principal, endpoint: Endpoint, parameters: Mapping[str, Any], response: Any
    ) -> None:
        """Records the messages whose business keys or missing values a response shows. Raises Busy as `record` does."""
        if ids := list(dict.fromkeys(list_example_ids(response, endpoint.example_fields))):
            subjects = [f"{name} {parameters[name]}" for name in ("table", "draft") if parameters.get(name)]
            await self._record(caller, endpoint, EXAMPLES_ACTION, " ".join([endpoint.path, *subjects, *list_ids(ids)]))

    async def _record(self, caller: Principal, endpoint: Endpoint, what: str, object: str) -> None:
        if not (caller.is_remote or caller.account):
            return
        view = (caller.actor, what, object)
        now = self._clock.now()
        self._recorded = {known: at for known, at in self._recorded.items() if now - at < REPEAT_S}
        if view in self._recorded and endpoint.method == "GET":
            return
        try:
            await self._write(OperatorAction(what=what, actor=caller.actor), object)
        except EsbError as error:
            if caller.name:
                raise Busy(f"payloads are not shown, because the view cannot be recorded: {error}") from error
            log.warning("%r views %r without a record: %s", caller.actor, object, error)
        else:
            self._recorded[view] = now


def has_payloads(endpoint: Endpoint, parameters: Mapping[str, Any], response: Any) -> bool:
    """Whether a response shows content of messages."""
    if endpoint.payloads == "never" or "withhold" in parameters or _is_empty(response):
        return False
    return not endpoint.payload_field or _has_field(response, endpoint.payload_field)


def describe_view(endpoint: Endpoint, parameters: Mapping[str, Any], response: Mapping[str, Any]) -> str:
    """Says for the audit log what was viewed: the path of the request, the secrets that were used, and the IDs of the
    listed items.
    """
    subjects = [f"{name} {parameters[name]}" for name in _SUBJECT_PARAMETERS if parameters.get(name)]
    rows = [row for value in response.values() if isinstance(value, list) for row in value if isinstance(row, Mapping)]
    lists_items = "id" not in parameters and "log" not in response  # the ids of log lines name no message
    ids = list(dict.fromkeys(str(row["id"]) for row in rows if "id" in row)) if lists_items else []
    return " ".join([endpoint.path.format_map(parameters), *subjects, *response.get("protected", ()), *list_ids(ids)])


def list_ids(ids: Sequence[str]) -> list[str]:
    """The first ids, and the number of the others."""
    return [*ids[:MAX_NAMED_IDS], *([f"and {len(ids) - MAX_NAMED_IDS} more"] if len(ids) > MAX_NAMED_IDS else [])]


def _is_empty(response: Mapping[str, Any]) -> bool:
    """Whether the response has lists, and all of them are empty."""
    lists = [value for value in response.values() if isinstance(value, list)]
    return bool(lists) and not any(value for value in response.values() if isinstance(value, (list, str, Mapping)))


def _has_field(value: Any, name: str) -> bool:
    """Whether a field of this name, at any depth, is not empty."""
    if isinstance(value, Mapping):
        return bool(value.get(name)) or any(_has_field(item, name) for item in value.values())
    return isinstance(value, (list, tuple)) and any(_has_field(item, name) for item in value)
