"""Decodes and stores the new content of deliveries that are replayed or updated."""

import base64
from collections.abc import Sequence

import msgspec
from msgspec.structs import astuple, replace

from esb.admin.control_bus import ControlBus
from esb.admin.request_parsing import BadRequest
from esb.admin.serializers import WithNext
from esb.admin.store.replay import EncodedOutput
from esb.engine.store.outbox.reentry import ReplacementContent
from esb.engine.store.records import NewBody

_decode_outputs = msgspec.msgpack.Decoder(list[EncodedOutput]).decode


class Resent(WithNext):
    """The response to a resend. `replayed` has the present ids of each delivery, separated by spaces."""

    replayed: dict[str, str]


def parse_outputs(text: str) -> Sequence[ReplacementContent]:
    """Decodes the outputs that a command has planned. Raises BadRequest."""
    try:
        encoded = _decode_outputs(base64.b64decode(text, validate=True)) if text else []
    except (ValueError, msgspec.DecodeError) as error:
        raise BadRequest(f"the output is not from a preview of held items: {error}") from None
    return [
        ReplacementContent(NewBody(data=body, size=len(body), media=media), *rest)
        for body, media, *rest in map(astuple, encoded)
    ]


async def write_outputs(control: ControlBus, outputs: Sequence[ReplacementContent]) -> Sequence[ReplacementContent]:
    """Stores the bodies of planned outputs."""
    write = control.access.bodies.write
    return [replace(item, body=replace(await write(item.content), media=item.body.media)) for item in outputs]
