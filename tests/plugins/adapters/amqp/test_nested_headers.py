"""A relay sends the tables and lists in AMQP headers as it got them, with the type of each value."""

import logging
import struct
from types import SimpleNamespace

import pytest
from esb_plugins.adapters.amqp.client import ReceivedMessage
from esb_plugins.adapters.amqp.header_fields import encode_field
from esb_plugins.adapters.amqp.incoming import to_incoming
from esb_plugins.adapters.amqp.properties import Properties, encode_content_header
from esb_plugins.adapters.amqp.property_parser import NUMBERS, parse_content_header
from support.amqp_bus import long, short

from esb import HeaderFilter
from esb.message.passed_headers import FORMS_HEADER, header_forms

TIME = b"T" + struct.pack(">Q", 1_700_000_000)
VALUES = {
    **{f"type {chr(kind)}": bytes([kind]) + layout.pack(1) for kind, layout in NUMBERS.items()},
    "time": TIME,
    "short float": b"f" + struct.pack(">f", 0.1),
    "decimal": b"D" + struct.pack(">Bi", 2, 1250),
    "nothing": b"V",
    "text": b"S" + long("Müller".encode()),
    "text in Latin-1": b"S" + long(b"M\xfcller"),
    "bytes": b"x" + long(bytes(range(256))),
    "long bytes": b"x" + long(b"\xff" * 5000),
    "empty table": b"F" + long(b""),
}
BEYOND_JSON = {
    "no number": b"d" + struct.pack(">d", float("nan")),
    "bytes that look escaped": b"x" + long(b"\\xfc\xfc"),
    "a name twice": b"F" + long(short(b"a") + b"V" + short(b"a") + TIME),
    "a name in Latin-1": b"F" + long(short(b"\xfc") + TIME),
}


def nested(value: bytes) -> bytes:
    return b"F" + long(short(b"one") + value + short(b"many") + b"A" + long(value + TIME))


def received(field: bytes) -> dict[str, str]:
    """The headers of a message in a configuration with `pass_headers`."""
    _, properties = parse_content_header(encode_content_header(0, Properties(headers={"route": field})))
    incoming = to_incoming("orders", ReceivedMessage(1, False, "", "orders", properties, b""))
    return {**incoming.headers, **header_forms(incoming.headers, incoming.header_types)}


def sent(headers: dict[str, str]) -> bytes:
    delivery = SimpleNamespace(headers=headers, target="out")
    [header] = HeaderFilter(["route"], logging.getLogger("tests")).select(delivery).headers
    return encode_field(header)


@pytest.mark.parametrize("name", [*VALUES, *BEYOND_JSON])
def test_a_nested_value_keeps_its_type_and_its_bytes(name):
    field = nested({**VALUES, **BEYOND_JSON}[name])
    assert sent(received(field)) == field


def test_steps_and_other_protocols_get_json_and_the_record_of_types_has_no_value():
    headers = received(nested(b"x" + long(b"secret")))
    assert headers["route"] == '{"one":"secret","many":["secret",1700000000]}'
    assert "secret" not in headers[FORMS_HEADER]


@pytest.mark.parametrize(
    ("text", "field"),
    [
        ("[5]", b"A" + long(b"T" + struct.pack(">Q", 5))),
        ('["soon"]', b"A" + long(b"S" + long(b"soon"))),
        ("[5,6]", b"A" + long(b"I" + struct.pack(">i", 5) + b"I" + struct.pack(">i", 6))),
        ("[]", b"A" + long(b"")),
        ("no JSON", b"S" + long(b"no JSON")),
    ],
)
def test_a_value_that_a_step_has_changed_keeps_its_types_only_where_they_fit(text, field):
    assert sent({**received(b"A" + long(TIME)), "route": text}) == field


def test_a_changed_value_of_a_field_that_json_cannot_spell_is_sent_as_a_text():
    assert sent({**received(BEYOND_JSON["a name twice"]), "route": "F?"}) == b"S" + long(b"F?")
