"""A timeout is reported as a timeout, whoever catches it. Ordering and checking have time for a large document."""

from contextlib import suppress

import pytest
from esb_plugins.formats.xml.codec import XmlCodec
from support.written_bodies import route_config, written

from esb import ElementOrder, EncodeError, MessageError
from esb.config.contracts import xsd_checker
from esb.config.loader import load
from esb.message.time_limit import LIMIT, extra_time, suppress_bad_data
from esb.message.xml.xml_known_tags import KnownTags
from esb.message.xml.xml_pieces import split_document
from esb.plugin.registry import load_plugins
from esb.plugin.watchdog import GuardedCall, StepStopped
from esb.testing.harness import open_config_harness, open_harness, write_config

pytestmark = pytest.mark.slow

FILES = {
    "contracts/list@1.xsd": """<schema xmlns="http://www.w3.org/2001/XMLSchema">
<element name="List"><complexType><sequence><element name="Row" maxOccurs="unbounded">
<complexType><sequence><element name="A"/><element name="B"/></sequence></complexType>
</element></sequence></complexType></element></schema>"""
}
ROW = "<Row><B>2</B><A>1</A></Row>"
EDIT = '{ read = "xml", arrays = ["List.Row"] }, { set = { "body.List.Row[*].A" = "3" } }'
WRITE = EDIT + ', { write = "xml" }'
ACCEPTS = 'accepts = "list@1"'


def stop(*arguments, **options):
    raise StepStopped


def swallow(*arguments):
    with suppress(Exception):
        stop()
    return b"<List/>"


def disguise(*arguments):
    try:
        stop()
    except Exception as error:
        raise EncodeError("bad data") from error


@pytest.mark.parametrize(
    ("owner", "method", "double", "steps", "target"),
    [
        (ElementOrder, "apply", stop, WRITE, ACCEPTS),
        (KnownTags, "_find_place", stop, EDIT + ', { write = "xml", order = "list@1" }', ""),
        (XmlCodec, "encode", swallow, WRITE, ""),
        (XmlCodec, "encode", disguise, WRITE, ""),
        (XmlCodec, "encode", stop, EDIT, ""),
        (XmlCodec, "encode", disguise, EDIT, ""),
    ],
)
async def test_a_timeout_is_never_bad_data(monkeypatch, owner, method, double, steps, target):
    config = route_config(steps, target).replace("[route.r]", '[route.r]\nbad = { drop = "unusable" }')
    async with open_harness(config, files=FILES) as harness:
        monkeypatch.setattr(owner, method, double)
        await harness.send("r", f"<List>{ROW}</List>")
        rows = await harness.bus.store.query(lambda db: db.execute("SELECT state, reason FROM message").fetchall())
    [(state, reason)] = rows
    assert state == "quarantined"
    assert "step_timeout" in reason


def test_suppressing_bad_data_lets_a_timeout_pass():
    with suppress_bad_data():
        raise MessageError("bad data")
    with pytest.raises(StepStopped), suppress_bad_data():
        stop()


def test_unused_extra_time_is_taken_back(monkeypatch):
    call = GuardedCall("route r", "plan", timeout=2)
    monkeypatch.setattr(LIMIT, "call", call)
    with extra_time(10):
        assert call.deadline == 12
        call.meter.used_s = 3
    assert call.deadline == 5


def test_a_large_document_is_not_left_to_the_slow_sorter():
    assert len(split_document(b"<a>%b</a>" % (b"x" * 5_000_000))) == 5


@pytest.mark.parametrize(
    ("steps", "encoding"),
    [(EDIT, "utf-8"), (WRITE, "utf-8"), (EDIT + ', { write = "xml", encoding = "utf-16" }', "utf-16")],
)
async def test_the_faults_of_a_large_document_are_not_listed_before_it_is_ordered(monkeypatch, steps, encoding):
    monkeypatch.delattr(xsd_checker, "_xsd_problem")
    [sent] = await written(f"<List>{ROW * 800}</List>", steps, ACCEPTS, files=FILES)
    assert sent.decode(encoding).count("<A>3</A><B>2</B>") == 800


FALLBACK = """from esb.plugin.watchdog import StepStopped
def plan(message):
    try:
        raise StepStopped
    except Exception:
        return message.with_body({"tour": "usual"})
"""


async def test_the_fallback_of_a_python_step_is_held(tmp_path):
    config = """esb = 2
bus.plugins = "adapters"
defaults = { owner = "tests@example.org" }
target.out.memory = "out"
[route.r]
from = { memory = "in" }
do = [{ read = "json" }, { python = "tours:plan" }, { write = "json" }]
to = ["out"]
"""
    file = write_config(tmp_path, config, {"adapters/tours.py": FALLBACK})
    registry = load_plugins(tmp_path / "adapters")
    async with open_config_harness(load(file, registry), registry, tmp_path) as harness:
        await harness.send("r", "{}")
        await harness.settled()
        assert harness.targets["out"].bodies == []
