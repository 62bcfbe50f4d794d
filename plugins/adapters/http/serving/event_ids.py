"""The id of a webhook's event, which stays the same when the sender tries again."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Mapping
from contextlib import suppress
from contextvars import copy_context
from typing import Any, Final

import msgspec
from esb_plugins.adapters.http.options import Verify

from esb import CaselessHeaders, Context, ExpressionError, note_guess

MAX_KEY_CHARS: Final = 255


def _json(body: bytes) -> Any:
    try:
        return msgspec.json.decode(body)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        return None


def _field(body: bytes, name: str) -> Any:
    return tree.get(name) if isinstance(tree := _json(body), dict) else None


def _stripe(headers: Mapping[str, str], body: bytes) -> Any:
    """Other senders sign in the same way. Their `id` may be that of an order, whose next change is no retry."""
    if (found := _field(body, "id")) is None or str(found).startswith("evt_"):
        return found
    remedy = 'write id = "body.id" in verify if it identifies the event'
    note_guess(
        "an id without evt_ is not that of the event, so a retry is delivered again", remedy, is_information=True
    )
    return None


def _shopify(headers: Mapping[str, str], body: bytes) -> Any:
    """The id of an event is that of the merchant's action, which may concern several topics and objects."""
    if event := headers.get("x-shopify-event-id"):
        return [event, headers.get("x-shopify-topic"), hashlib.sha256(body).hexdigest()]
    return headers.get("x-shopify-webhook-id")


def _xero(headers: Mapping[str, str], body: bytes) -> Any:
    """Events have no ids, but sequence numbers. `entropy` is random."""
    tree = _json(body)
    return {name: value for name, value in tree.items() if name != "entropy"} if isinstance(tree, dict) else None


def _intuit(headers: Mapping[str, str], body: bytes) -> Any:
    """CloudEvents come as a list, each with its id. The older form is the same for two changes within a second."""
    tree = _json(body)
    return [tree, headers.get("intuit-t-id")] if isinstance(tree, dict) else tree


_FINDERS: Final[Mapping[str, Callable[[Mapping[str, str], bytes], Any]]] = {
    "webhook-signature": lambda headers, _: headers.get("webhook-id"),
    "svix-signature": lambda headers, _: headers.get("svix-id"),
    "x-hub-signature-256": lambda headers, _: headers.get("x-github-delivery"),
    "stripe-signature": _stripe,
    "x-slack-signature": lambda _, body: _field(body, "event_id"),
    "x-shopify-hmac-sha256": _shopify,
    "x-xero-signature": _xero,
    "intuit-signature": _intuit,
}
"""By the header of the signature."""
_REWRITING: Final = ("stripe-signature", "x-slack-signature", "x-xero-signature")
"""The senders whose retry may have another body. For any other, that may be a second event under the same id."""


def has_event_id(rule: Verify) -> bool:
    return rule.id is not None or rule.header.lower() in _FINDERS


class EventIds:
    """Finds the ids for one source. Raises OptionError for an invalid `id`."""

    def __init__(self, rule: Verify, context: Context) -> None:
        self._own = None if rule.id is None else context.expression(rule.id)
        self._context = context
        self._owes_warning = has_event_id(rule)
        self._known = _FINDERS.get(rule.header.lower())
        self._in_source = copy_context()  # a request runs in a task of the listener, which other routes share
        self.may_differ = rule.id is None and rule.header.lower() in _REWRITING

    def find(self, headers: Mapping[str, str], body: bytes) -> str | None:
        """None for a request without an id. A list, an object or a long text is replaced by its digest."""
        value = None
        if self._own is not None:
            with suppress(ExpressionError):
                value = self._own.evaluate({"header": CaselessHeaders(headers), "body": _json(body)})
        elif self._known is not None:
            value = self._in_source.run(self._known, headers, body)
        if value in (None, "", [], {}):
            self._warn_once()
            return None
        if isinstance(value, (str, int)) and len(str(value)) <= MAX_KEY_CHARS:
            return str(value)
        return hashlib.sha256(msgspec.json.encode(value, order="sorted")).hexdigest()

    def _warn_once(self) -> None:
        if self._owes_warning:
            self._owes_warning = False
            text = "%s: a webhook has no ID of its event, so a retry would be delivered again; check `id` of verify"
            self._context.logger("http").warning(text, self._context.name)
