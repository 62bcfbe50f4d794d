"""The correction of a held delivery reaches its address, its order key and its business keys."""

import base64
from contextlib import asynccontextmanager

import pytest
from support import held_items
from support.small_configs import registry
from support.soap_lab import WSDL

from esb import Rejected
from esb.admin.control_bus import create_control_bus
from esb.admin.held.dead_letter_commands import edit_held, release_held, show_held
from esb.admin.request_values import BadRequest
from esb.engine.store.outbox.transaction import read_deliveries
from esb.features.replay.handlers import preview_replay
from esb.testing.harness import open_harness

pytestmark = pytest.mark.slow

URL = 'http = "POST https://erp.example.org/{body.no}"\nid_header = "Key"\nsafe_to_repeat = true'
JSON = '{ read = "json" }'
ORDER = b'{"no": "N-1", "qty": 1}'


class Job:
    """A bus whose first delivery is refused."""

    def __init__(self, bus):
        self.bus = bus
        self.erp = bus.targets["erp"]
        self.control = create_control_bus(bus.bus)

    async def send(self, body):
        await self.bus.send("r", body)
        await self.bus.settled()

    async def show(self, **fields):
        return (await show_held(self.control, {"kind": "held", "all": True, **fields}))["letters"][0]

    async def correct(self, old=b"N-1", new=b"N-2"):
        [item] = await held_items.found(self.bus.bus.store, "dead")
        record = await held_items.show(self.bus.bus.store, item.id)
        body = base64.b64encode((record.edited or record.sent).data.replace(old, new)).decode()
        response = await edit_held(self.control, {"kind": "held", "id": item.id, "body": body})
        await self.bus.settled()
        return response

    async def release(self):
        response = await release_held(self.control, {"kind": "held", "all": True})
        await self.bus.settled()
        return response

    async def order_key(self):
        return (await self.bus.bus.store.query(read_deliveries, [1]))[0].order_key


@asynccontextmanager
async def open_job(target=URL, steps=JSON, body=ORDER, more=""):
    keys = 'keys.no = "{body.?no}"' if body == ORDER else ""
    text = f"""esb = 2
defaults.owner = "a"
{more}
[route.r]
from.memory = "r"
{keys}
do = [{steps}]
to = ["erp"]
[target.erp]
{target}
"""
    async with open_harness(text, files={"lab.wsdl": WSDL, "login": "secret"}) as bus:
        job = Job(bus)
        bus.targets["a" if "any_of" in target else "erp"].answer(Rejected("unknown"), "ok")
        await job.send(body)
        yield job


async def test_the_item_the_preview_and_the_target_get_the_corrected_address():
    async with open_job(URL + '\nheaders.X-No = "{body.no}"') as job:
        await job.correct()
        assert not (await job.correct(b"N-2", b"N/3 x"))["warnings"]
        address = ["http = POST https://erp.example.org/N%2F3%20x", "headers.X-No = N/3 x"]
        assert (await job.show())["address"] == address
        preview = await preview_replay(job.control, {"kind": "held", "all": True, "through": "now-or-edited"})
        assert preview["deliveries"][0]["address"] == address
        await job.release()
        sent = job.erp.received[-1]
        assert sent.values["http"] == "POST https://erp.example.org/N%2F3%20x"
        assert sent.id.endswith(".c1")
        keys = await job.bus.bus.store.read(lambda db: db.execute("SELECT value FROM keyed").fetchall())
        assert {value for (value,) in keys} == {"N-1", "N-2", "N/3 x"}


FORMS = {
    "a row of CSV": ('{ read = "csv" }, { split = "rows" }, { write = "csv" }', b"no,qty\nN-1,1\n", "body.no"),
    "a part of JSON": (JSON + ', { split = "body.lines" }', b'{"lines": [{"no": "N-1"}]}', "body.no"),
    "XML": ('{ read = "xml" }', b"<o><no>N-1</no></o>", "body.o.no"),
    "written as XML": (JSON + ', { write = "xml", root = "o" }', ORDER, "body.no"),
    "a default": (JSON + ', { write = "xml", root = "o" }', ORDER, "default(body.no, 'N-1')"),
    "HL7": ('{ read = "hl7" }', b"MSH|^~\\&|||||||ADT^A01|1|P|2.5\rPID|1||N-1\r", "body.PID.3.1"),
}


@pytest.mark.parametrize(("steps", "body", "expression"), FORMS.values(), ids=FORMS)
async def test_the_address_follows_a_body_of_any_format(steps, body, expression):
    async with open_job(URL.replace("body.no", expression), steps, body) as job:
        await job.correct()
        assert (await job.show())["address"] == ["http = POST https://erp.example.org/N-2"]


async def test_a_value_that_is_not_in_the_body_stays_with_a_warning():
    async with open_job(URL.replace("body", "local"), JSON + ', { set = { "local.no" = "body.no" } }') as job:
        [warning] = (await job.correct())["warnings"]
        assert "{local.no}" in warning
        assert (await job.show())["address"] == ["http = POST https://erp.example.org/N-1", warning]


@pytest.mark.parametrize(("old", "new"), [(b'"no"', b'"nr"'), (b"N-1", b"")], ids=["missing", "empty"])
async def test_a_correction_that_gives_no_address_is_refused(old, new):
    async with open_job() as job:
        with pytest.raises(BadRequest, match=r"needs body\.no"):
            await job.correct(old, new)
        assert (await job.show())["edited"] is None


async def test_the_address_shows_no_hidden_value():
    async with open_job(more='bus.hide = ["no"]') as job:
        await job.correct()
        assert "N-" not in str((await job.show())["address"])
    async with open_job() as job:
        assert "N-" not in str((await job.show(withhold=True))["address"])


async def test_a_corrected_delivery_leaves_the_line_of_its_old_key_and_blocks_the_new_one():
    async with open_job(URL + '\norder_by = "{body.no}"\nwhen_stuck = "block"') as job:
        await job.send(b'{"no": "N-1", "qty": 2}')
        assert job.erp.bodies == []
        await job.correct()
        await job.send(b'{"no": "N-2", "qty": 3}')
        assert job.erp.bodies == [b'{"no": "N-1", "qty": 2}']
        await job.release()
        assert job.erp.bodies[1:] == [b'{"no": "N-2", "qty": 1}', b'{"no": "N-2", "qty": 3}']


@pytest.mark.parametrize(("newer", "is_sent"), [(b"N-2", False), (b"N-1", True)])
@pytest.mark.soak(ci_step=1)
async def test_newer_values_are_guarded_by_the_corrected_key(newer, is_sent):
    async with open_job('http = "PUT https://erp.example.org/{body.no}"') as job:
        await job.send(b'{"no": "%b", "qty": 2}' % newer)
        await job.correct()
        assert await job.order_key() == "=n-2"
        await job.release()
        assert (b'{"no": "N-2", "qty": 1}' in job.erp.bodies) == is_sent


PASSWORD = '\npassword = "secret:login"'
AWS = '\nregion = "eu-central-1"\naccess_key = "secret:login"\nsecret_key = "secret:login"'
NAME = '\nname = "{body.no}"'
ADDRESSED = {
    "amqp": 'amqp = "amqps://example.org"\nexchange = "e"\nrouting_key = "{body.no}"',
    "any_of": 'any_of = ["a", "b"]\n[target.b]\nmemory = "b"\n[target.a]\n' + URL,
    "eventbridge": 'eventbridge = "default"\nsource = "shop"\ndetail_type = "{body.no}"' + AWS,
    "file": 'file = "out"' + NAME,
    "ftp": 'ftp = "ftps://esb@example.org/out"' + NAME + PASSWORD,
    "http": URL,
    "kafka": 'kafka = "example.org:9092"\ntopic = "orders"\nkey = "{body.no}"',
    "mqtt": 'mqtt = "mqtts://example.org"\ntopic = "orders/{body.no}"',
    "run": 'run = ["/bin/echo", "{body.no}"]',
    "s3": 's3 = "s3://shop/out"' + NAME + AWS,
    "sftp": f'sftp = "sftp://esb@example.org/out"\nhost_key = "SHA256:{"A" * 43}"' + NAME + PASSWORD,
    "smb": 'smb = "smb://example.org/edi/out"\nuser = "esb"' + NAME + PASSWORD,
    "smtp": 'smtp = "smtp://example.org:587"\nfrom = "a@example.org"\nto = "{body.no}@example.org"\nsubject = "Order"',
    "soap": 'soap = "lab.wsdl"\noperation = "Upload"\nheaders.X-No = "{body.no}"',
    "sqs": 'sqs = "orders.fifo"\ngroup = "{body.no}"' + AWS,
    "stomp": 'stomp = "stomps://example.org:61614"\nqueue = "orders.{body.no}"',
}
UNADDRESSED = {"as2", "memory", "mllp", "reconcile", "serial", "sql", "tcp"}
"""These targets have no placeholders: they read all their values from the body when they send it."""
ONLY_ASKED = {"counter", "ldap", "read_file"}
"""A failed request holds its message, whose steps run again after a correction."""


@pytest.mark.quick
def test_each_shipped_target_has_its_row():
    assert set(registry().names("target")) == {*ADDRESSED, *UNADDRESSED, *ONLY_ASKED}


@pytest.mark.parametrize("target", ADDRESSED.values(), ids=ADDRESSED)
@pytest.mark.soak(ci_step=4)
async def test_the_placeholders_of_each_target_follow_a_correction(target):
    async with open_job(target, more='secrets.login = "file:login"') as job:
        await job.correct()
        [line] = (await job.show())["address"]
        assert "N-2" in line
