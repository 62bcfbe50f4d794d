"""`esb record` saves traffic without its personal data, and `esb mock` stands in for the recorded systems."""

import asyncio
import json
import subprocess
from contextlib import asynccontextmanager
from decimal import Decimal

import aiohttp
import pytest
from click.testing import CliRunner
from support import forked
from support.bus_process import is_open
from support.ports import free_port
from support.waiting import until

from esb import Frames, Rejected, Reply, connect
from esb.cli import esb
from esb.config.loader import load
from esb.plugin.registry import load_plugins
from esb.testing.harness import open_config_harness
from esb.testing.recordings.anonymizer import Anonymizer
from esb.testing.recordings.capture import Replacer
from esb.testing.recordings.folder import Recorded, read_recording

CONFIG = """esb = 2
[bus]
hide = ["account"]
[defaults]
owner = "tests@example.org"
[target.erp]
TARGET
[route.orders]
from = { http = "POST /orders" }
do = [STEPS]
to = ["erp"]
"""
HTTP = 'http = "POST http://127.0.0.1:1/orders"'
TO_JSON = '{ read = "xml" }, { write = "json" }'
ORDER = (
    "<Order><Id>ID</Id><Name>Jürgen Quandt</Name><Account>DE-778899</Account><BirthDate>1961-07-23</BirthDate>"
    "<Remark>ring at Quandt, or jq@home.example</Remark></Order>"
)
PERSONAL = ("Jürgen", "Quandt", "778899", "07-23", "jq@home", "hunter2")


def typed(*words):
    result = CliRunner().invoke(esb, list(words), prog_name="esb")
    assert result.exception is None or isinstance(result.exception, SystemExit), result.exception
    return result.exit_code, result.output


@pytest.fixture
def run(tmp_path, monkeypatch):
    """Runs messages through a bus whose store stays in the current folder."""
    monkeypatch.chdir(tmp_path)

    async def send(target, steps, bodies, answers):
        (tmp_path / "routes.toml").write_text(CONFIG.replace("TARGET", target).replace("STEPS", steps))
        registry = load_plugins()
        async with open_config_harness(load(tmp_path / "routes.toml", registry), registry, tmp_path) as bus:
            bus.targets["erp"].answer(*answers)
            for body in bodies:
                await bus.send("orders", body, headers={"authorization": "Bearer hunter2", "x-plant": "north"})
                await bus.settled()

    return lambda target, steps, bodies, answers=(): asyncio.run(send(target, steps, bodies, answers))


def all_text(folder):
    return "".join(file.read_bytes().decode() for file in sorted(folder.rglob("*.*")))


def record_two_orders(run):
    answers = [Reply(status=201, body=b'{"booked": "for Quandt"}'), Rejected("422", evidence=b'{"error": "no stock"}')]
    run(HTTP, TO_JSON, [ORDER.replace("ID", "4711"), ORDER.replace("ID", "4712")], answers)
    for name in ("orders", "erp"):
        code, output = typed("record", name)
        assert (code, "2 of 2 messages" in output, "Account, BirthDate, Name" in output) == (0, True, True), output


@asynccontextmanager
async def mocking(folder, count):
    port = free_port()
    words = [*forked.esb(), "mock", folder, "--port", str(port), "--count", str(count)]
    with subprocess.Popen(words, stdout=subprocess.DEVNULL) as process:
        try:
            await until(lambda: is_open(port))
            yield port
            assert await asyncio.to_thread(process.wait, 60) == 0
        finally:
            process.kill()


@pytest.mark.slow
def test_recordings_have_no_personal_data_and_still_fit_together(run, tmp_path):
    record_two_orders(run)
    text = all_text(tmp_path / "fixtures")
    assert [word for word in PERSONAL if word in text] == []
    assert all(word in text for word in ("4711", "ring at", "north", "1961-"))
    code, output = typed("mock", "fixtures/orders", "fixtures/erp")
    assert code == 0
    assert [line for line in output.splitlines() if line.startswith(("->", "=>"))] == [
        "-> erp  accepted as message 1", "=> done", "-> erp  rejected as message 2", "=> dead",
    ]  # fmt: skip


@pytest.mark.slow
def test_a_recorded_http_target_answers_on_its_port(run, tmp_path):
    record_two_orders(run)
    first, second = read_recording(tmp_path / "fixtures" / "erp").messages
    name = json.loads(first.body)["Order"]["Name"].split()[1]

    async def ask():
        async with mocking("fixtures/erp", 2) as port, aiohttp.ClientSession() as session:
            answers = [
                await session.post(f"http://127.0.0.1:{port}/", data=body) for body in (first.body, second.body + b" ")
            ]
            return [(answer.status, await answer.json()) for answer in answers]

    assert asyncio.run(ask()) == [(201, {"booked": f"for {name}"}), (422, {"error": "no stock"})]


@pytest.mark.slow
def test_a_body_without_fields_is_recorded_only_on_request_and_served_in_its_frames(run, tmp_path):
    target = 'tcp = "127.0.0.1:1"\nframe = "stx-etx"\nanswer = true'
    run(target, "", [b"PRICE 17 jq@home.example"], [Reply(body=b"17 12.50")])
    code, output = typed("record", "erp")
    assert (code, "1 left out: no field can be found in a body. To record them anyway, add --as-text" in output) == (
        1,
        True,
    )
    assert typed("record", "erp", "--as-text")[0] == 0
    assert "jq@home" not in all_text(tmp_path / "fixtures")

    async def ask():
        async with mocking("fixtures/erp", 1) as port:
            connection = await connect(f"127.0.0.1:{port}", Frames(start=b"\x02", end=b"\x03"))
            try:
                return await connection.request(b"PRICE 17")
            finally:
                await connection.aclose()

    assert asyncio.run(ask()) == b"17 12.50"


@pytest.mark.slow
def test_a_file_keeps_its_format_and_fields_can_be_named(run, tmp_path):
    steps = '{ read = "csv", delimiter = ";" }, { split = "body.rows" }, { write = "json" }'
    run(HTTP, steps, ["no;product_name;buyer;email\n1;Bolt;Quandt;jq@home.example\n"])
    assert typed("record", "orders", "--keep", "product_name", "--replace", "buyer")[0] == 0
    text = (tmp_path / "fixtures/orders/001.txt").read_text()
    assert text.startswith("no;product_name;buyer;email\n1;Bolt;")
    assert [word for word in PERSONAL if word in text] == []
    assert typed("record", "orders") == (
        2,
        "fixtures/orders is not empty. Remove it, or name another folder with -o\n",
    )


def test_values_keep_their_type_and_form():
    tree = {"address": {"zip": "01067", "country": "DE", "floor": 12, "area": Decimal("81.50"), "since": "23.07.1961"}}
    found = Anonymizer(b"key", lambda name: False).tree(tree)["address"]
    assert [name for name, value in found.items() if value == tree["address"][name]] == ["country"]
    assert (found["zip"][0], len(found["zip"]), found["since"][-5:]) == ("0", 5, ".1961")
    assert (10 <= found["floor"] <= 99, found["area"].as_tuple().exponent) == (True, -2)


@pytest.mark.parametrize(
    ("name", "body", "kept"),
    [
        ("hl7", "MSH|^~\\&|A|B|C|D|20260301||ADT^A01|7|P|2.5\rPID|1||778899||Quandt^Jo\rOBX|1|TX|X||Quandt is well\r", "ADT^A01"),
        ("edifact", "UNB+UNOC:3+A+B+260301:0930+7'UNH+1+ORDERS:D:96A:UN'NAD+BY+12::9++Jo Quandt'UNT+3+1'UNZ+1+7'", "NAD+BY+12::9++"),
    ],
    ids=["hl7", "edifact"],
)  # fmt: skip
@pytest.mark.slow
def test_the_segments_about_persons_are_replaced(run, tmp_path, name, body, kept):
    run(HTTP, f'{{ read = "{name}" }}', [body])
    assert typed("record", "orders")[0] == 0
    [message] = read_recording(tmp_path / "fixtures" / "orders").messages
    assert ([word for word in PERSONAL if word.encode() in message.body], kept.encode() in message.body) == ([], True)
    assert len(message.body) == len(body)
    assert "=> done" in typed("mock", "fixtures/orders")[1]


@pytest.mark.slow
def test_a_recorded_mllp_target_answers_each_message_with_its_control_id(run, tmp_path):
    head = "MSH|^~\\&|A|B|C|D|20260301||"
    found = f"{head}RSP^K22|9|P|2.5\rMSA|AA|1\rPID|1||778899||Quandt^Jo\r"
    refused = f"{head}ACK|9|P|2.5\rMSA|AE|2\rERR|||204^Unknown key^HL70357|E\r"
    bodies = [f"{head}QBP^Q22|1|P|2.5\rQPD|Q22|1|Quandt\r", f"{head}ADT^A08|2|P|2.5\rPID|1||778899\r"]
    answers = [Reply(body=found.encode()), Rejected("AE", evidence=refused.encode())]
    run('mllp = "127.0.0.1:1"', '{ read = "hl7" }', bodies, answers)
    assert typed("record", "erp")[0] == 0
    assert [word for word in PERSONAL if word in all_text(tmp_path / "fixtures")] == []

    async def ask():
        async with mocking("fixtures/erp", 2) as port:
            connection = await connect(f"127.0.0.1:{port}", Frames(start=b"\x0b", end=b"\x1c\r"))
            try:
                return [await connection.request(body.replace("|P|", "0|P|").encode()) for body in bodies]
            finally:
                await connection.aclose()

    first, second = asyncio.run(ask())
    assert b"\rMSA|AA|10\rPID|1||" in first
    assert second.endswith(b"\rMSA|AE|20\rERR|||204^Unknown key^HL70357|E\r")


def test_personal_fields_in_the_query_of_a_url_are_replaced():
    replacer = Replacer(Anonymizer(b"key", lambda name: name == "token"), None, [], as_text=False)
    item = Recorded(path="/find?last_name=Quandt&token=hunter2&page=17", answer=b"Quandt")
    replacer.learn(item)
    found = replacer.replace(item)
    assert [word for word in PERSONAL if word in found.path] == []
    assert found.path.startswith(f"/find?last_name={found.answer.decode()}&token=")
    assert found.path.endswith("&page=17")


def test_a_floating_point_number_is_replaced():
    found = Anonymizer(b"key", lambda name: False).tree({"address": {"lat": 52.520008}})["address"]["lat"]
    assert (type(found), found == 52.520008) == (float, False)


@pytest.mark.slow
@pytest.mark.parametrize("split", ["", '{ split = "body.messages" }, '], ids=["whole", "part"])
def test_a_personal_value_is_replaced_under_the_name_that_a_map_gave_it(run, tmp_path, split):
    target = f'{HTTP}\n[map.row]\nmrn = "body.PID.3.1"\nevent = "body.MSH.9.2"'
    body = "MSH|^~\\&|A|B|C|D|20260301||ADT^A01|7|P|2.5\rPID|1||778899||Quandt^Jo\r"
    run(target, '{ read = "hl7" }, ' + split + '{ map = "row" }, { write = "json" }', [body])
    assert [typed("record", name)[0] for name in ("orders", "erp")] == [0, 0]
    [received], [sent] = (read_recording(tmp_path / "fixtures" / name).messages for name in ("orders", "erp"))
    assert b"778899" not in sent.body
    assert json.loads(sent.body) == {"mrn": received.body.decode().split("PID|1||")[1][:6], "event": "A01"}


def test_local_segments_are_replaced_and_a_segment_is_not_said_to_be_replaced_for_one_field(run, tmp_path):
    segments = ["MSH|^~\\&|A|B|C|D|20260301||ORU^R01|7|P|2.5", "OBX|1|NM|GLU||5.5" + "|" * 11 + "Jürgen"]
    segments += ["DG1|1||B20" + "|" * 13 + "778899", "ZPI|1|Quandt|ward"]
    run(HTTP, '{ read = "hl7" }', ["\r".join(segments)])
    assert "replaced: DG1.16, OBX.16, ZPI." in typed("record", "orders", "--keep", "ZPI.3")[1]
    text = all_text(tmp_path / "fixtures")
    assert [word for word in (*PERSONAL, "|5.5|", "|ward") if word in text] == ["|5.5|", "|ward"]
