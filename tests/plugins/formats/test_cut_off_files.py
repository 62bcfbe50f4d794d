"""A last line or message that may be cut off is held, unless something proves the end of its file."""

from pathlib import Path

import pytest
from support.file_sources import source_folder
from support.plugin_context import FakeAccept, FakeServices, make_context, options_of, running
from support.remote_folders import COMPONENTS
from support.waiting import until
from support.written_bodies import route_config

from esb.plugin.sources import AcceptedFormat
from esb.testing.harness import open_harness

HELD = "SELECT count(*) FROM message WHERE state = 'quarantined' AND reason LIKE '%W481%'"
FIXED = '{ read = "fixed", layout = "layout.toml", short = "pad" }'
LAYOUT = 'field = [{ name = "sku", width = 2 }, { name = "name", width = 8 }]'
MESSAGE = "MSH|^~\\&|A|B|C|D|20270101||ADT^A01|1|P|2.5\rPID|1\r"
BATCH = "BHS|^~\\&\r" + MESSAGE * 3
ROWS = ', { split = "rows" }'
MESSAGES = ', { split = "body.messages" }'


@pytest.mark.parametrize(
    ("steps", "body", "about", "sent", "held"),
    [
        (FIXED + ROWS, "A1Nut\nA2Pin\nA3Bo", {}, 2, 1),
        (FIXED, "A1Nut\nA2Bo", {}, 0, 1),
        (FIXED + ROWS, "A1Nut\nA2Bolt\n", {}, 2, 0),
        (FIXED + ROWS, "A1Nut\nA2Bolt", {"complete": True}, 2, 0),
        (FIXED, "A1Nut\nA2Bolt", {"complete": True}, 1, 0),
        ('{ read = "hl7" }' + MESSAGES, BATCH, {}, 2, 1),
        ('{ read = "hl7" }', BATCH, {}, 0, 1),
        ('{ read = "hl7" }' + MESSAGES, BATCH + "BTS|3\r", {}, 3, 0),
        ('{ read = "hl7", tolerate = ["count"] }' + MESSAGES, BATCH, {}, 3, 0),
    ],
    ids=range(9),
)
@pytest.mark.soak(ci_step=4)
async def test_the_last_part_is_held(
    steps: str, body: str, about: dict[str, bool], sent: int, held: int, caplog: pytest.LogCaptureFixture
) -> None:
    async with open_harness(route_config(steps + ', { write = "json" }', ""), files={"layout.toml": LAYOUT}) as bus:
        await bus.send("r", body, about=about)
        await bus.advance(1)
        [held_count] = await bus.bus.store.query(lambda db: db.execute(HELD).fetchone())
        assert (len(bus.targets["out"].bodies), held_count) == (sent, held)
    assert "error in its code" not in caplog.text


@pytest.mark.parametrize("after", ["move", "leave"])
@pytest.mark.parametrize(("trigger", "is_proved"), [({}, False), ({"trigger": "NAME.ok"}, True)])
async def test_a_trigger_proves_the_end(tmp_path: Path, after: str, trigger: dict[str, str], is_proved: bool) -> None:
    component = COMPONENTS["source", "file"]
    accept = FakeAccept()
    context = make_context(FakeServices(), every=0.02, accepted_format=lambda: AcceptedFormat(media_type="text/plain"))
    async with source_folder("file", tmp_path) as folder:
        folder.put("a.txt", b"A1Nut")
        folder.put("a.txt.ok", b"")
        options = options_of(component, match="*.txt", settled="0s", after=after, **trigger, **folder.options)
        async with component.open(options, context) as source, running(source, accept):
            await until(lambda: accept.taken)
    assert ("complete" in accept.taken[0].incoming.about) == is_proved
