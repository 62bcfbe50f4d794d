"""A message to check against a contract."""

from typing import Any

from esb.message.message import Headers, Message


def message(body: Any, **more: Any) -> Message:
    raw = body if isinstance(body, bytes) else b""
    return Message(uid="1", route="r", accepted_at=0.0, body=body, raw=more.pop("raw", raw), headers=Headers(), **more)
