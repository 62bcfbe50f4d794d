"""The source `eventbridge`: reads the queue into which a rule puts events. The `detail` of an event is the body."""

import hashlib
import re
from datetime import datetime
from typing import Final

import msgspec
from esb_plugins.adapters.aws import sqs_source
from esb_plugins.adapters.aws.eventbridge_target import HOPS_RESOURCE, ID_RESOURCE, PROBE_RESOURCE
from esb_plugins.adapters.aws.sqs_leases import SqsMessage
from msgspec import Raw, Struct
from msgspec.structs import replace

from esb import Incoming, Problem

_XRAY: Final = re.compile(r"Root=1-([0-9a-f]{8})-([0-9a-f]{24});Parent=([0-9a-f]{16});Sampled=([01])")


class Event(Struct, frozen=True, rename="kebab"):
    """An event of EventBridge. `detail` keeps its bytes, so that no number is rounded."""

    id: str
    source: str
    detail_type: str
    detail: Raw
    time: datetime | None = None
    account: str = ""
    region: str = ""
    resources: list[str] = []
    replay_name: str = ""

    def resource(self, prefix: str) -> str:
        """Returns the rest of the first printable resource with this prefix, or "". esb carries its headers there."""
        found = (name.removeprefix(prefix) for name in self.resources if name.startswith(prefix))
        return next(filter(str.isprintable, found), "")


def to_incoming(queue: str, message: SqsMessage) -> Incoming:
    """Converts an SQS message with an event to an `Incoming` whose body is the event's `detail`.

    A rule may deliver an event twice, as two messages of the queue. A replay from an archive is a new message.
    """
    plain = sqs_source.to_incoming(queue, message)
    assert isinstance(plain.body, bytes)
    try:
        event = msgspec.json.decode(plain.body, type=Event)
    except (ValueError, RecursionError) as error:
        problem = Problem("M960", f"it is no event of EventBridge: {error}")
        return replace(plain, about={"queue": queue}, problem=problem)
    detail = bytes(event.detail)
    digest = hashlib.sha256(detail).digest()
    headers = {"esb-hops": event.resource(HOPS_RESOURCE), "esb-probe": event.resource(PROBE_RESOURCE)}
    if trace := _XRAY.search(message.get("Attributes", {}).get("AWSTraceHeader", "")):
        headers["traceparent"] = f"00-{trace[1]}{trace[2]}-{trace[3]}-0{trace[4]}"
    # A receiver may copy the resources and the detail into an event of its own.
    kind = hashlib.sha256(msgspec.json.encode([event.source, event.detail_type])).hexdigest()[:16]
    names = ("id", "source", "detail_type", "time", "account", "region", "resources", "replay_name")
    return Incoming(
        body=detail,
        headers={name: value for name, value in headers.items() if value},
        about={"queue": queue} | {name: getattr(event, name) for name in names},
        source_id=f"{queue}/{event.resource(ID_RESOURCE) or event.id}/{kind}/{event.replay_name}/{digest.hex()}",
        media_type="application/json",
        sha256=digest,
    )
