"""The items of the API `_bulk` of OpenSearch and Elasticsearch, in the request and in the response. Pure."""

from collections.abc import Mapping
from typing import Any, Final, Literal

import msgspec

from esb.errors import DeliveryError, Rejected, Unavailable

BULK_RESULTS: Final = "reply.items"
_Action = dict[Literal["create", "index", "update", "delete"], dict[str, Any]]


def bulk_lines(delivery_id: str, body: bytes) -> bytes:
    """Returns the lines of one delivery in a `_bulk` request: the action line and the document.

    The body is the document, or a list of an action and its document. The default `_id` is the delivery's id, which
    makes a repeat harmless. Raises Rejected for any other body.
    """
    try:
        line = msgspec.json.format(body, indent=-1)
        action: _Action = {"create": {}}
        documents = [line]
        if line.startswith(b"["):
            first, *documents = map(bytes, msgspec.json.decode(line, type=list[msgspec.Raw]))
            action = msgspec.json.decode(first, type=_Action)
        ((name, fields),) = action.items()
        if [document[:1] for document in documents] != ([] if name == "delete" else [b"{"]):
            raise ValueError("its document is not one object")
        if name in ("update", "delete") and "_id" not in fields:
            raise ValueError("its action has no _id")
        if name == "update" and "script" in msgspec.json.decode(documents[0], type=dict[str, msgspec.Raw]):
            raise Rejected("an update with a script is refused: a repeated batch would run it again", code="D640")
    except (msgspec.DecodeError, ValueError) as error:
        reason = f"a body of the batch is neither a JSON object nor a list of an action and its document: {error}"
        raise Rejected(reason, code="D640") from error
    return b"\n".join([msgspec.json.encode({name: {"_id": delivery_id, **fields}}), *documents, b""])


def bulk_error(delivery_id: str, result: Any) -> DeliveryError | None:
    """The error for an item of the response; None when the platform has done what was asked."""
    item = next(iter(result.values()), None) if isinstance(result, Mapping) else None
    if not isinstance(item, Mapping) or not isinstance(item.get("status"), int):
        return Rejected("its item in the response has no status", code="D641")
    status = item["status"]
    is_repeat = status == 409 and item.get("_id") == delivery_id
    if is_repeat or ("error" not in item and (200 <= status < 300 or item.get("result") == "not_found")):
        return None
    reason = f"answered {status} for this item"
    error = Unavailable(reason) if status == 429 or status >= 500 else Rejected(reason, code="D641")
    return error.quoting(_describe(item.get("error", "no reason")))


def _describe(fault: Any) -> str:
    """Returns the error of a `_bulk` item as text. Old servers give a text, and others an object with a chain of
    causes.
    """
    if not isinstance(fault, Mapping):
        return str(fault)
    text = ": ".join(str(fault[key]) for key in ("type", "reason") if fault.get(key))
    return f"{text}; {_describe(fault['caused_by'])}" if "caused_by" in fault else text
