"""The step `debezium`: each record of a topic becomes a row, is dropped with its reason, or is held."""

import base64
from decimal import Decimal
from typing import Any

import pytest
from esb_plugins.steps.debezium import Debezium, Options
from support.debezium import PLACEHOLDER, SOURCE, event

from esb import Dropped, Message, MessageError, OptionError
from esb.message.message import TOMBSTONE_TYPE, Headers

SENT = {"id": 7, "shipped": 20513, "price": "AxY=", "weight": {"scale": 3, "value": "MDk="}}
MEANT = {"id": 7, "shipped": "2026-03-01", "price": Decimal("7.90"), "weight": Decimal("12.345")}
TYPES = {"shipped": "Date", "price": "Decimal(2)"}
COLUMNS = [
    {"type": "int32", "optional": False, "field": "id"},
    {"type": "int32", "optional": True, "name": "io.debezium.time.Date", "version": 1, "field": "shipped"},
    {"type": "bytes", "name": "org.apache.kafka.connect.data.Decimal", "parameters": {"scale": "2"}, "field": "price"},
    {"type": "struct", "name": "io.debezium.data.VariableScaleDecimal", "field": "weight"},
]
SCHEMA = {
    "type": "struct",
    "name": "depot.public.parcels.Envelope",
    "fields": [
        *({"type": "struct", "fields": COLUMNS, "optional": True, "field": name} for name in ("before", "after")),
        {"type": "struct", "fields": [{"field": name} for name in SOURCE], "field": "source"},
        {"type": "string", "field": "op"},
        {"type": "int64", "field": "ts_ms"},
    ],
}


def applied(body: Any, result: Any = "row", media_type: str = "", **options: Any) -> Message:
    message = Message(
        uid="1",
        route="a",
        accepted_at=0,
        headers=Headers(),
        source={},
        body=body,
        raw=b"",
        format="json",
        media_type=media_type,
    )
    [made] = Debezium(Options(result, **options)).apply(message)
    return made


def code_of(body: Any, **options: Any) -> str:
    with pytest.raises(MessageError) as caught:
        applied(body, **options)
    return caught.value.code


@pytest.mark.parametrize(("op", "side"), [("c", "after"), ("r", "after"), ("u", "after"), ("d", "before")])
def test_the_row_is_the_same_with_a_schema_and_with_types(op: str, side: str) -> None:
    payload = event(op, **{side: SENT})
    for made in (applied({"schema": SCHEMA, "payload": payload}), applied(payload, types=TYPES)):
        assert repr(made.body) == repr(MEANT)
        assert made.source["change"] == {**SOURCE, "op": op, "unavailable": []}


def test_an_event_keeps_its_envelope_and_a_flat_record_stays_flat() -> None:
    assert applied(event("u", SENT, SENT), "event", types=TYPES).body == event("u", MEANT, MEANT)
    flat = {"schema": {"type": "struct", "fields": COLUMNS}, "payload": {**SENT, "price": Decimal("7.90")}}
    assert applied(flat, "event").body == applied(SENT, "event", types=TYPES).body == MEANT
    assert applied(None, "event", TOMBSTONE_TYPE).is_tombstone


def test_columns_of_unknown_types_and_wrong_values_are_held() -> None:
    assert code_of(event("c", SENT)) == code_of(event("c", SENT), types={"shiped": "Date"}) == "M582"
    assert code_of(event("c", SENT), types={"price": "Date"}) == "M581"
    assert code_of({"schema": SCHEMA, "payload": event("c", {**SENT, "other": 1})}) == "M581"
    for text in ("Datum", "Decimal"):
        with pytest.raises(OptionError):
            applied({}, types={"a": text})


@pytest.mark.parametrize(
    ("body", "reason"),
    [
        (None, "tombstone"),
        ({"ts_ms": 1772359200456}, "heartbeat"),
        ({"source": SOURCE, "databaseName": "depot", "ddl": "ALTER TABLE a", "tableChanges": []}, "schema"),
        ({"status": "BEGIN", "id": "771:24023128", "event_count": None, "data_collections": None}, "transaction"),
    ],
)
def test_a_record_that_is_known_to_have_no_row_is_dropped_with_its_reason(body: Any, reason: str) -> None:
    with pytest.raises(Dropped, match=reason):
        applied(body, media_type=TOMBSTONE_TYPE if body is None else "")


@pytest.mark.parametrize(
    "body",
    [None, [], {}, SENT, event("t"), event("m"), event("x", SENT), event("d"), event("c", {"note": PLACEHOLDER})],
)
def test_any_other_record_without_a_whole_row_is_held(body: Any) -> None:
    assert code_of(body, types={}) == "M583"


def test_a_truncate_is_passed_on_when_the_step_asks_for_it() -> None:
    made = applied(event("t"), types={}, truncate=True)
    assert (made.body, made.source["change"]["op"]) == ({}, "t")


@pytest.mark.parametrize(
    ("value", "types"),
    [
        (PLACEHOLDER, {}),
        (PLACEHOLDER, {"note": "Json"}),
        (base64.b64encode(PLACEHOLDER.encode()).decode(), {}),
        ([PLACEHOLDER], {}),
        (["b68a35a7-17ad-35b3-af2a-ae46edb4545a"], {}),
        (list(PLACEHOLDER.encode()), {}),
        (list(PLACEHOLDER.encode()), {"note": "Date"}),
        ({PLACEHOLDER: PLACEHOLDER}, {}),
    ],
)
def test_a_column_whose_value_was_not_sent_is_left_out_and_named(value: Any, types: dict[str, str]) -> None:
    made = applied(event("u", {"id": 7, "note": value}), types=types)
    assert (made.body, made.source["change"]["unavailable"]) == ({"id": 7}, ["note"])
