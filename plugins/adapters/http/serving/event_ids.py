"""Finds the id of a webhook's event, which stays the same when the sender tries again."""

import hashlib
from collections.abc import Callable, Mapping
from contextlib import suppress
from contextvars import copy_context
from typing import Any, Final

import msgspec
from esb_plugins.adapters.http.options import Verify

from esb import CaselessHeaders, Context, ExpressionError

MAX_KEY_CHARS: Final = 255


def _parse_json(body: bytes) -> Any:
    """Returns the tree of a body, or None if it is not JSON."""
    try:
        return msgspec.json.decode(body)
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        return None


def _read_field(body: bytes, name: str) -> Any:
    """Returns a field of a JSON object, or None."""
    tree = _parse_json(body)
    return tree.get(name) if isinstance(tree, dict) else None


def _find_stripe_id(headers: Mapping[str, str], body: bytes) -> Any:
    """Returns the field `id`, if it begins with `evt_` like the events of Stripe.

    Other senders sign in the same way. Their `id` may be that of an order, whose next change is no retry."""
    event_id = _read_field(body, "id")
    return event_id if str(event_id).startswith("evt_") else None


def _find_shopify_id(headers: Mapping[str, str], body: bytes) -> Any:
    """Returns the id of the event with the topic and a digest of the body, or else the id of the webhook.

    The id of an event alone names the merchant's action, which may concern several topics and objects."""
    if event := headers.get("x-shopify-event-id"):
        return [event, headers.get("x-shopify-topic"), hashlib.sha256(body).hexdigest()]
    return headers.get("x-shopify-webhook-id")


def _find_xero_id(headers: Mapping[str, str], body: bytes) -> Any:
    """Returns the body without its random field `entropy`. The events of Xero have sequence numbers, but no ids."""
    tree = _parse_json(body)
    return {name: value for name, value in tree.items() if name != "entropy"} if isinstance(tree, dict) else None


def _find_intuit_id(headers: Mapping[str, str], body: bytes) -> Any:
    """Returns the body, and for the older form also the header `intuit-t-id`.

    CloudEvents come as a list, each with its id. A body in the older form is the same for two changes within a
    second."""
    tree = _parse_json(body)
    return [tree, headers.get("intuit-t-id")] if isinstance(tree, dict) else tree


_FINDERS: Final[Mapping[str, Callable[[Mapping[str, str], bytes], Any]]] = {
    "webhook-signature": lambda headers, _: headers.get("webhook-id"),
    "svix-signature": lambda headers, _: headers.get("svix-id"),
    "x-hub-signature-256": lambda headers, _: headers.get("x-github-delivery"),
    "stripe-signature": _find_stripe_id,
    "x-slack-signature": lambda _, body: _read_field(body, "event_id"),
    "x-shopify-hmac-sha256": _find_shopify_id,
    "x-xero-signature": _find_xero_id,
    "intuit-signature": _find_intuit_id,
}
"""The function that finds the id for each known sender, by the header of that sender's signature."""


def has_event_id(rule: Verify) -> bool:
    """Whether esb can find the event id of a webhook: by the option `id`, or because it knows the sender."""
    return rule.id is not None or rule.header.lower() in _FINDERS


class EventIds:
    """Finds the event ids in the webhooks of one source, by which a sender's retries are recognised.

    Raises OptionError for an invalid `id`.
    """

    def __init__(self, rule: Verify, context: Context) -> None:
        self._id_expression = None if rule.id is None else context.expression(rule.id)
        self._context = context
        self._owes_warning = has_event_id(rule)
        self._sender_finder = _FINDERS.get(rule.header.lower())
        self._source_variables = copy_context()  # a request runs in a task of the listener, which other routes share

    def find(self, headers: Mapping[str, str], body: bytes) -> str | None:
        """Returns the id of a request's event, or None. A list, an object or a long text is replaced by its digest."""
        value = None
        if self._id_expression is not None:
            with suppress(ExpressionError):
                value = self._id_expression.evaluate({"header": CaselessHeaders(headers), "body": _parse_json(body)})
        elif self._sender_finder is not None:
            value = self._source_variables.run(self._sender_finder, headers, body)
        if value in (None, "", [], {}):
            self._warn_once()
            return None
        if isinstance(value, (str, int)) and len(str(value)) <= MAX_KEY_CHARS:
            return str(value)
        return hashlib.sha256(msgspec.json.encode(value, order="sorted")).hexdigest()

    def _warn_once(self) -> None:
        if self._owes_warning:
            self._owes_warning = False
            text = "%s: a webhook has no ID of its event, so a retry would be delivered again. Check `id` of verify"
            self._context.logger("http").warning(text, self._context.name)
