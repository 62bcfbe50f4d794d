"""The formats `edifact` and `x12`: reading, writing, paths and acknowledgements, with pydifact and pyx12 as readers."""

import io
import json
import warnings
from datetime import UTC, datetime
from decimal import Decimal
from typing import Any

import pytest
from esb_plugins.formats.edi import paths
from esb_plugins.formats.edi.ack_results import ack_result
from esb_plugins.formats.edi.acknowledge import Acknowledge
from esb_plugins.formats.edi.codec import EdiCodec
from esb_plugins.formats.edi.options import AcknowledgeOptions, EdifactOptions, X12Options, check_options
from hypothesis import given, settings
from hypothesis import strategies as st

from esb import (
    BadPart,
    DecodeError,
    Dropped,
    EncodeError,
    Envelope,
    ExpressionError,
    Headers,
    Message,
    MissingField,
    OptionError,
)
from esb.testing.harness import open_harness

ORDERS = (
    "UNA:+,? '\nUNB+UNOC:3+SHOP:14+MILL:14+260301:0930+77'\n"
    "UNH+1+ORDERS:D:96A:UN'\nBGM+220+A?+1?'s??'\nNAD+SU+1::9'\nNAD+BY+2::9++Müller'\n"
    "LIN+1++40:EN'\nQTY+21:1,5'\nLIN+2++41:EN'\nDTM+2:20260305:102'\nUNS+S'\nUNT+10+1'\n"
    "UNH+2+ORDERS:D:96A:UN'\nBGM+220+B++'\nUNT+3+2'\nUNZ+2+77'\n"
).encode("latin-1")
PURCHASES = (
    b"ISA*00*          *00*          *ZZ*SHOP           *01*MILL           *260301*0930*^*00501*000000077*0*P*>~"
    b"GS*PO*S*M*20260301*0930*5*X*005010~ST*850*0001~BEG*00*SA*A:1**20260301~REF*ZZ*a>b^c~SE*4*0001~"
    b"ST*850*0002~BEG*00*SA*B**20260301~SE*3*0002~GE*2*5~IEA*1*000000077~"
)
GROUPED = (
    b"UNB+UNOW:4+A::r+B+20260301:0930+9'UNG+ORDERS+A+B+20260301:0930+g1+UN+D:01B'"
    b"UNH+1+ORDERS:D:01B:UN+x'COM+a:TE*b?*:EM'UNT+3+1'UNE+1+g1'UNZ+1+9'"
)
NOW = datetime(2026, 3, 1, 9, 30, tzinfo=UTC)
HEAD = {"sender": "MILL", "recipient": "SHOP", "reference": 8, "date": NOW}
DESADV = {"type": "DESADV", "version": "D", "release": "96A", "interchange": HEAD, "segments": []}
SHIPMENT = {"type": "856", "interchange": HEAD, "group": {"version": "004010"}, "segments": []}


def codec_of(sample: bytes | dict[str, Any], **options: Any) -> EdiCodec:
    is_x12 = b"GS" in sample[:150] if isinstance(sample, bytes) else "release" not in sample
    return EdiCodec(X12Options(**options) if is_x12 else EdifactOptions(**options))


def messages(body: bytes, **options: Any) -> list[dict[str, Any]]:
    return codec_of(body, **options).decode(body).tree["messages"]


def by_pydifact(body: bytes, encoding: str = "latin-1") -> list[list[Any]]:
    """The segments within the interchange."""
    with warnings.catch_warnings(action="ignore"):  # it warns of each segment that it has no directory for
        from pydifact.segmentcollection import Interchange

        return [[item.tag, *item.elements] for item in Interchange.from_str(body.decode(encoding)).segments]


def by_pyx12(body: bytes) -> list[str]:
    """The tags. pyx12 checks the counts and the references."""
    from pyx12.x12file import X12Reader

    reader, tags = X12Reader(io.StringIO(body.decode())), []
    for segment in reader:
        tags.append(segment.get_seg_id())
        assert reader.pop_errors() == []
    reader.cleanup()
    assert reader.pop_errors() == []
    return tags


def test_envelopes_have_named_fields_and_segments_are_lists() -> None:
    first, second = messages(ORDERS)
    assert (first["type"], first["release"], second["reference"]) == ("ORDERS", "96A", "2")
    assert first["interchange"].items() >= {"sender": "SHOP", "sender_qualifier": "14", "decimal_mark": ","}.items()
    assert first["segments"][0] == ["BGM", "220", "A+1's?"]
    assert first["segments"][2] == ["NAD", "BY", ["2", "", "9"], "", "Müller"]
    purchase = messages(PURCHASES)[0]
    assert (purchase["type"], purchase["group"]["type"], purchase["interchange"]["recipient"]) == ("850", "PO", "MILL")
    assert purchase["segments"][1] == ["REF", "ZZ", {"repeats": [["a", "b"], "c"]}]
    (grouped,) = messages(GROUPED)
    assert (grouped["3.1"], grouped["interchange"]["2.3"], grouped["group"]["reference"]) == ("x", "r", "g1")
    assert paths.find_all(grouped, "COM.1.1") == ["a", "b*"]


@pytest.mark.parametrize(
    "body", [ORDERS, PURCHASES, GROUPED, ORDERS + GROUPED], ids=["edifact", "x12", "groups", "two"]
)
def test_a_body_survives_json_and_a_split_at_any_byte(body: bytes) -> None:
    codec = codec_of(body)
    decoded = codec.decode(body)
    stored = json.loads(json.dumps(decoded.tree))
    assert codec.encode(stored, decoded.memory) == body
    again = messages(codec.encode(stored))
    stored = json.loads(json.dumps(stored).replace('"B", "", ""', '"B"'))
    assert again == stored["messages"]
    parts = list(codec.parts((body[at : at + 1] for at in range(len(body))), "messages"))
    assert [part.tree for part in parts] == decoded.tree["messages"] == [codec.decode_part(p.raw).tree for p in parts]


def test_a_changed_body_keeps_its_style_and_gets_new_counts() -> None:
    codec = codec_of(ORDERS)
    decoded = codec.decode(ORDERS)
    first = decoded.tree["messages"][0]
    changed = {"messages": [{**first, "segments": [*first["segments"], ["MOA", [9, Decimal("2.50")]]]}]}
    expected = ORDERS.partition(b"UNT")[0] + b"MOA+9:2,50'\nUNT+11+1'\nUNZ+1+77'\n"
    assert codec.encode(changed, decoded.memory) == expected


@pytest.mark.parametrize(
    "saved",
    [
        ORDERS.replace(b"\n", b"\r\n") + b"\r\n\x1a",
        ORDERS.replace(b"\n", b"").removesuffix(b"'"),
        b"\xef\xbb\xbf\n" + ORDERS.decode("latin-1").replace("\n", "  \n\n ").encode(),
    ],
    ids=["dos", "one line", "editor"],
)
def test_the_way_of_saving_does_not_change_the_result(saved: bytes) -> None:
    assert messages(saved) == messages(ORDERS)


@pytest.mark.parametrize("body", [ORDERS.replace(b"\n", b""), PURCHASES], ids=["edifact", "x12"])
def test_wrapped_lines_are_named_or_removed(body: bytes) -> None:
    wrapped = b"\r\n".join(body[at : at + 80] for at in range(0, len(body), 80))
    with pytest.raises(DecodeError, match='line_breaks = "remove"'):
        messages(wrapped)
    assert messages(wrapped, line_breaks="remove") == messages(body)


FAULTS = [
    (ORDERS, b"UNT+10", b"UNT+9", "M730", 'UNT counts "9", but message "1" has 10 segments', "count"),
    (ORDERS, b"UNT+3+2", b"UNT+3+1", "M730", 'UNT has the reference "1", but ends message "2"', "reference"),
    (ORDERS, b"UNZ+2", b"UNZ+3", "M730", "has 2 messages", "count"),
    (ORDERS, b"UNZ+2+77'\n", b"", "M730", 'interchange "77" has no UNZ', "end"),
    (ORDERS, b"UNT+10+1'\n", b"", "M730", 'message "1" has no UNT', None),
    (ORDERS, b"UNH+2", b"FTX+x'UNH+2", "M210", "FTX is outside of a message", None),
    (ORDERS, b"UNZ+2+77'", b"UNZ+2+77'FTX'", "M210", "after the end", None),
    (ORDERS, b"UNS", b"uns", "M210", '"uns" is not the tag', None),
    (ORDERS, b"UNOC", b"UNOA", "M213", "is not ascii", None),
    (ORDERS, b"\xfc", "ü".encode(), "M213", "is utf-8", None),
    (ORDERS, b"UNA:+", b"UNA++", "M210", "six different signs", None),
    (ORDERS, ORDERS, PURCHASES, "M210", 'Write read = "x12"', None),
    (ORDERS, ORDERS, b"", "M210", "empty", None),
    (ORDERS, ORDERS, ORDERS.decode("latin-1").encode("utf-16-le"), "M213", "UTF-16", None),
    (ORDERS, b"UNS+S", b"UNS+" + b"S" * 1_000_001, "M215", "no end within", None),
    (GROUPED, b"UNE+1", b"UNE+2", "M730", 'group "g1" has 1 message', "count"),
    (PURCHASES, b"SE*4", b"SE*5", "M730", "has 4 segments", "count"),
    (PURCHASES, b"GE*2*5", b"GE*2*6", "M730", "GE has the reference", "reference"),
    (PURCHASES, b"IEA*1", b"IEA*2", "M730", "has 1 group", "count"),
    (PURCHASES, b"*P*>", b"*P*\n", "M210", "end with the separators", None),
    (PURCHASES, b"*0*P", b"*P", "M210", "16 elements", None),
]


@pytest.mark.parametrize(("body", "old", "new", "code", "text", "kind"), FAULTS, ids=[case[4] for case in FAULTS])
def test_a_fault_is_named(body: bytes, old: bytes, new: bytes, code: str, text: str, kind: str | None) -> None:
    broken = body.replace(old, new)
    with pytest.raises(DecodeError) as caught:
        codec_of(body, tolerate=tuple({"count", "reference", "end"} - {kind})).decode(broken)
    assert (caught.value.code, text in str(caught.value)) == (code, True), caught.value
    if kind:
        assert [text in fault for fault in codec_of(body, tolerate=(kind,)).decode(broken).tree["faults"]] == [True]


@pytest.mark.slow
@pytest.mark.parametrize("body", [ORDERS.rstrip(b"'\n"), PURCHASES[:-1]], ids=["edifact", "x12"])
def test_a_body_that_is_cut_off_anywhere_is_refused(body: bytes) -> None:
    for end in range(len(body)):
        with pytest.raises(DecodeError):
            list(codec_of(body).parts([body[:end]], "messages"))


def test_paths_find_values_and_never_half_of_one() -> None:
    order = messages(ORDERS)[0]
    assert paths.find_text(order, "NAD[BY].2.1") == paths.find_text(order, "NAD[4=Müller].2.1") == "2"
    one, two = paths.find_loops(order, "LIN", "UNS")
    assert [[segment[0] for segment in loop] for loop in (one, two)] == [["LIN", "QTY"], ["LIN", "DTM"]]
    assert (paths.find_number(one, "QTY[21].1.2"), paths.find_number(two, "QTY.1.2", 0)) == (Decimal("1.5"), 0)
    with pytest.raises(MissingField):
        paths.find_text(paths.segments_before(order, "LIN"), "DTM[2].1.2")
    for path in ("NAD.2", "NAD", "NAD02"):
        with pytest.raises(ExpressionError) as caught:
            paths.find_text(order, path, "")
        assert not isinstance(caught.value, MissingField)


@pytest.mark.slow
@settings(max_examples=60, derandomize=True, deadline=None, database=None)
@given(st.lists(st.lists(st.text("a ä?+:'*.", min_size=1), min_size=1, max_size=3), min_size=1, max_size=3))
def test_any_text_stays_text_for_us_and_for_pydifact(elements: list[list[str]]) -> None:
    segment = ["FTX", *(items[0] if len(items) == 1 else items for items in elements)]
    body = codec_of(DESADV).encode({**DESADV, "segments": [segment]})
    assert messages(body)[0]["segments"] == [segment]
    assert by_pydifact(body)[1:] == [segment, ["UNT", "3", "1"]]


def test_a_mapped_tree_gets_its_envelopes() -> None:
    body = codec_of(DESADV).encode({**DESADV, "segments": [[], [[["BGM", 351, "X", None]]]]})
    assert body == b"UNA:+.? 'UNB+UNOC:3+MILL+SHOP+260301:0930+8'UNH+1+DESADV:D:96A:UN'BGM+351+X'UNT+3+1'UNZ+1+8'"
    items = [{"type": kind, "segments": [["REF", "ZZ", "a^b"]]} for kind in ("856", "856", "810")]
    tree = {"interchange": HEAD, "group": {"version": "004010"}, "messages": items}
    body = codec_of(SHIPMENT, newline="\n").encode(tree)
    assert " ".join(by_pyx12(body)) == "ISA GS ST REF SE ST REF SE GE GS ST REF SE GE IEA"
    assert (body.index(b"~"), b"GS*IN*MILL*SHOP*20260301*0930*9*X*004010~\n" in body) == (105, True)


UNWRITABLE = [
    ({**SHIPMENT, "segments": [["MSG", "a~SE*1"]]}, "contains '~'"),
    ({**SHIPMENT, "interchange": {**HEAD, "sender": "x" * 16}}, "more than 15"),
    ({**SHIPMENT, "interchange": {**HEAD, "reference": "A"}}, "up to 9 digits"),
    ({**SHIPMENT, "group": {}}, "group.version"),
    ({**DESADV, "segments": [["FTX", "€"]]}, "U.20AC is not in"),
    ({**DESADV, "segments": [["FTX", "a\nb"]]}, "squeeze"),
    ({**DESADV, "segments": [["FTX", True]]}, "a string or a number"),
    ({**DESADV, "segments": [["FTX", {"repeats": ["a", "b"]}]]}, "is repeated"),
    ({**DESADV, "segments": [["UNT", 1]]}, "leave out UNT"),
    ({**DESADV, "segments": ["BGM+1"]}, "begins with a tag"),
    ({**DESADV, "interchange": {**HEAD, "receiver": "x"}}, "no field of UNB"),
    ({**DESADV, "interchange": {**HEAD, "sender": ""}}, "sender is missing"),
]


@pytest.mark.parametrize(("tree", "text"), UNWRITABLE, ids=[text for _, text in UNWRITABLE])
def test_a_tree_that_cannot_be_written_is_refused(tree: dict[str, Any], text: str) -> None:
    with pytest.raises(EncodeError, match=text):
        codec_of(tree).encode(tree)


def test_own_separators_are_written_and_checked() -> None:
    for body, signs in ((ORDERS, "|^,! ~"), (PURCHASES, "|<!\n")):
        decoded = codec_of(body).decode(body)
        written = codec_of(body, separators=signs).encode(decoded.tree, decoded.memory)
        assert (written[3], messages(written)[0]["segments"]) == (ord("|"), messages(body)[0]["segments"])
    for options in (X12Options(separators="**^~"), EdifactOptions(separators=":+"), X12Options(encoding="utf-16")):
        with pytest.raises(OptionError):
            check_options(options)


def test_a_batch_is_one_interchange_for_one_partner() -> None:
    envelope = Envelope(id="batch", created=NOW.timestamp())
    joined = codec_of(ORDERS).join([ORDERS, ORDERS.replace(b"+77", b"+78")], envelope)
    assert [segment[1] for segment in by_pydifact(joined) if segment[0] == "UNH"] == ["1", "2", "3", "4"]
    assert joined.endswith(f"UNZ+4+{paths.make_reference('batch')}'\n".encode())
    tags = by_pyx12(codec_of(PURCHASES).join([PURCHASES, PURCHASES], envelope))
    assert (tags.count("GS"), tags.count("ST")) == (1, 4)
    with pytest.raises(EncodeError, match="differ in recipient"):
        codec_of(ORDERS).join([ORDERS, ORDERS.replace(b"MILL", b"FARM")], envelope)


def acknowledge(kind: Any, body: bytes) -> bytes:
    message = Message(uid="m", route="r", accepted_at=NOW.timestamp(), body=body, raw=body, headers=Headers())
    return Acknowledge(AcknowledgeOptions(kind=kind)).apply(message)[0].body


ANSWERS = [
    ("contrl", ORDERS, b"UCI+77+SHOP:14+MILL:14+7'\nUCM+1+ORDERS:D:96A:UN+7'", "accepted"),
    ("contrl", ORDERS.replace(b"UNT+3", b"UNT+4"), b"UCM+2+ORDERS:D:96A:UN+4+29+UNT'", "partial"),
    ("contrl", ORDERS.replace(b"UNZ+2+77", b"UNZ+2+7"), b"MILL:14+4+28+UNZ'\nUNT", "rejected"),
    ("contrl", ORDERS[:-30], b"MILL:14+4+13+UNZ'", "rejected"),
    ("contrl", GROUPED, b"CONTRL:4:1:UN'UCI+9+A::r+B+7'UCF+g1+A+B+7'UCM+1", "accepted"),
    ("contrl", GROUPED.replace(b"UNE+1", b"UNE+2"), b"+B+4+29'", "rejected"),
    ("997", PURCHASES, b"AK1*PO*5~AK2*850*0001~AK5*A~AK2*850*0002~AK5*A~AK9*A*2*2*2~", "accepted"),
    ("997", PURCHASES.replace(b"GE*2", b"GE*3"), b"AK1*PO*5~AK9*R*3*2*0*5~", "rejected"),
    ("999", PURCHASES.replace(b"SE*4", b"SE*5"), b"IK5*R*4~AK2*850*0002~IK5*A~AK9*P*2*2*1~", "partial"),
    ("999", PURCHASES.replace(b"IEA*1", b"IEA*2"), b"~TA1*000000077*260301*0930*R*021~IEA*0*", "rejected"),
]


@pytest.mark.parametrize(("kind", "body", "output", "state"), ANSWERS, ids=range(len(ANSWERS)))
def test_an_acknowledgement_accepts_what_a_split_passes_on(kind: str, body: bytes, output: bytes, state: str) -> None:
    codec, answer = codec_of(body), acknowledge(kind, body)
    assert output in answer
    assert by_pydifact(answer) if kind == "contrl" else by_pyx12(answer)
    (message,) = codec.decode(answer).tree["messages"]
    result = ack_result(message)
    assert (result["state"], message["interchange"]["sender"] in ("MILL", "B")) == (state, True)
    assert bool(result["errors"] or any(item["errors"] for item in result["messages"])) == (state != "accepted")
    try:
        passed = [part.tree["reference"] for part in codec.parts([body], "messages") if not isinstance(part, BadPart)]
    except DecodeError:
        passed = []
    assert [item["reference"] for item in result["messages"] if item["state"] == "accepted"] == passed
    with pytest.raises(Dropped):
        acknowledge(kind, answer)


def test_a_byte_order_mark_holds_for_the_parts_of_every_interchange() -> None:
    codec, body = codec_of(ORDERS), (ORDERS * 2).decode("latin-1").encode("utf-8-sig")
    assert [codec.decode_part(part.raw).tree for part in codec.parts([body], "messages")] == messages(ORDERS) * 2


CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.one]
memory = "one"
concurrency = 1
[target.all]
memory = "all"
batch = { count = 2, as = "edifact" }
[route.r]
from = { memory = "in" }
do = [{ read = "edifact" }, BEFORE { split = "body.messages" }, { write = "edifact" }]
cases = [
  { name = "absent", when = 'edi(body, "RFF.1.2") == "x"', drop = "never" },
  { name = "order", when = 'default(edi(body, "RFF.1.2"), body.type) == "ORDERS"', to = ["one", "all"] },
]
"""


@pytest.mark.slow
@pytest.mark.parametrize("before", ["", "{ keep = 'true', reason = 'never' },"], ids=["from bytes", "from the tree"])
async def test_a_route_splits_an_interchange_and_a_batch_joins_it_again(before: str) -> None:
    async with open_harness(CONFIG.replace("BEFORE", before)) as bus:
        await bus.send("r", ORDERS)
        await bus.advance(5)
        assert [len(messages(body)) for body in bus.targets["one"].bodies] == [1, 1]
        (joined,) = bus.targets["all"].bodies
        assert [paths.find_text(item, "BGM.2") for item in messages(joined)] == ["A+1's?", "B"]


async def test_no_part_is_sent_of_an_interchange_with_a_wrong_foot() -> None:
    async with open_harness(CONFIG.replace("BEFORE", "")) as bus:
        await bus.send("r", ORDERS.replace(b"UNZ+2", b"UNZ+3"))
        await bus.send("r", ORDERS.replace(b"UNT+10", b"UNT+11"))
        await bus.advance(5)
        assert [messages(body)[0]["reference"] for body in bus.targets["one"].bodies] == ["2"]


async def test_an_acknowledgement_gets_no_answer_but_reaches_the_other_recipients() -> None:
    route = 'from = { memory = "in" }\nto = [{ target = "all", do = [{ acknowledge = "contrl" }] }, "one"]'
    async with open_harness(CONFIG.partition("from = ")[0] + route) as bus:
        await bus.send("r", answer := acknowledge("contrl", ORDERS))
        await bus.advance(5)
        assert (bus.targets["all"].bodies, bus.targets["one"].bodies) == ([], [answer])


@pytest.mark.slow
async def test_an_x12_acknowledgement_can_get_a_control_number_of_the_user() -> None:
    route = """from = { memory = "in" }
to = ["one"]
do = [
  { acknowledge = "997" }, { read = "x12" }, { split = "body.messages" },
  { set = { "body.interchange.reference" = "header.number", "body.group.reference" = "header.number" } },
]"""
    async with open_harness(CONFIG.partition("from = ")[0] + route) as bus:
        await bus.send("r", PURCHASES, headers={"number": "4711"})
        await bus.advance(5)
        (answer,) = bus.targets["one"].bodies
    assert answer.endswith(b"~GE*1*4711~IEA*1*000004711~") and by_pyx12(answer)
    assert (ack_result(messages(answer)[0])["group"], answer.count(b"*000004711*")) == ("5", 1)
