"""The comparison with other products: equal results, missing products, and the table of results."""

import asyncio
import json
import sqlite3
import subprocess
import sys
from argparse import Namespace
from collections.abc import Iterator
from contextlib import AsyncExitStack, closing
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import pytest
from support.bus_process import BusProcess, free_port
from support.dry_runs import run_command
from support.paths import ROOT
from support.waiting import until

PEERS = ROOT / "benchmarks" / "peers"


@pytest.fixture(scope="module", autouse=True)
def path() -> Iterator[None]:
    """Benchmarks are scripts: their folders are where they find each other."""
    added = [str(PEERS), str(PEERS.parent)]
    sys.path[:0] = added
    yield
    for name in added:
        sys.path.remove(name)


def came(number: int, *, place: str = "", id: str = "a", **other: Any) -> Any:
    from jobs import JOBS
    from judge import Came

    job = JOBS["from_queue"]
    return Came(place or job.place(number), id, json.dumps({**job.made(number), **other}).encode())


def verdict(*what: Any) -> tuple[int, int, int, int]:
    from jobs import JOBS
    from judge import judge

    output = judge(JOBS["from_queue"], range(1, 4), what)
    return output.lost, output.twice, output.unmarked, output.wrong


def test_a_result_is_equal_when_every_message_arrives_once_with_the_same_values() -> None:
    assert verdict(came(1), came(3), came(2)) == (0, 0, 0, 0)
    assert verdict(came(1), came(3)) == (1, 0, 0, 0)
    assert verdict(came(1), came(2), came(3, total=1.0)) == (1, 0, 0, 1)
    assert verdict(came(1), came(2), came(3, place="big")) == (1, 0, 0, 1)


def test_a_repeat_counts_as_one_and_is_told_apart_by_its_id() -> None:
    assert verdict(came(1), came(2), came(3), came(3), came(3)) == (0, 1, 0, 0)
    assert verdict(came(1), came(2), came(3), came(3, id="b")) == (0, 1, 1, 0)


def test_an_unacknowledged_arrival_is_no_fault_but_an_unknown_message_is() -> None:
    from judge import Came

    assert verdict(came(1), came(2), came(3), came(4)) == (0, 0, 0, 0)
    assert verdict(came(1), came(2), came(3), Came("big", "x", b"{}"), Came("big", "x", b"<")) == (0, 0, 0, 2)


@pytest.mark.parametrize(
    ("name", "conversion", "right", "wrong"),
    [
        ("order_to_json", "XML_TO_JSON", b'"vat":19', b'"vat":"19"'),
        ("order_to_xml", "JSON_TO_XML", b"Basics-2", b"Basics-1"),
        ("order_to_xml", "JSON_TO_XML", b"</cbc:PriceAmount>", b"1</cbc:PriceAmount>"),
        ("order_to_xml", "JSON_TO_XML", b"&amp;", b"&"),
        ("wide_csv", "CSV_TO_JSON", b"0-99", b"1-99"),
    ],
)
def test_one_wrong_value_makes_a_document_wrong(name: str, conversion: str, right: bytes, wrong: bytes) -> None:
    import conversions
    from jobs import JOBS
    from judge import Came, judge

    body = getattr(conversions, conversion).write_output(0)
    assert judge(JOBS[name], [0], [Came("sink", "a", body)]).equal
    assert judge(JOBS[name], [0], [Came("sink", "a", body.replace(right, wrong, 1))]).wrong == 1


def test_a_routed_document_must_reach_the_target_of_its_row_unchanged() -> None:
    from jobs import TABLE_ROUTING
    from judge import Came, judge

    body = TABLE_ROUTING.given(1)
    [right] = [target for target in "abc" if judge(TABLE_ROUTING, [1], [Came(target, "id", body)]).equal]
    assert judge(TABLE_ROUTING, [1], [Came(right, "id", body.replace(b"\n", b"", 1))]).wrong == 1


def hl7_verdict(*bodies: bytes) -> tuple[int, int, int, int, bool]:
    from jobs import JOBS
    from judge import Came, judge

    output = judge(JOBS["from_mllp"], (1, 2, 9), [Came("sink", "a", body) for body in bodies])
    return output.lost, output.twice, output.wrong, output.overtaken, output.equal


def test_hl7_messages_must_keep_their_order_for_each_patient_only() -> None:
    from jobs import update_for_lab

    first, other_patient, second = map(update_for_lab, (1, 2, 9))
    assert hl7_verdict(first, second, other_patient) == (0, 0, 0, 0, True)
    assert hl7_verdict(second, other_patient, first) == (0, 0, 0, 1, False)
    assert hl7_verdict(first, second, first, second, other_patient) == (0, 2, 0, 0, False)
    assert hl7_verdict(first, second) == (1, 0, 0, 0, False)


@pytest.mark.parametrize(
    ("right", "wrong"), [(b"|LAB|", b"|BUS|"), (b"EXAMPLE", b"Example"), (b"Rash", b""), (b"|", b"")]
)
def test_an_hl7_message_must_have_both_changes_and_no_other(right: bytes, wrong: bytes) -> None:
    from jobs import update_for_lab

    first, other_patient, second = map(update_for_lab, (1, 2, 9))
    assert hl7_verdict(first, other_patient, second.replace(right, wrong)) == (1, 0, 1, 0, False)


def test_a_product_that_is_not_installed_is_named() -> None:
    from products import bento, camel, faststream

    assert camel(lambda name: None).missing == "mvn and java"
    assert camel(lambda name: None if name == "mvn" else f"/bin/{name}").missing == "mvn"
    assert camel(lambda name: f"/bin/{name}").missing == ""
    assert bento("", lambda name: None).missing == "bento"
    assert bento("/opt/bento", lambda name: name).missing == ""
    assert faststream("python3", lambda python: "uvicorn").missing == "uvicorn"
    assert faststream("/no/such/python").missing == "/no/such/python"


def test_a_product_does_the_jobs_that_it_has_a_file_for() -> None:
    from products import faststream

    product = faststream("python3", lambda python: "")
    assert product.jobs == ["from_queue", "from_kafka", "from_http"]


@pytest.mark.slow
def test_documents_compare_the_default_bus_with_bento_unless_workers_are_asked_for(tmp_path: Path) -> None:
    from jobs import DOCUMENT_JOBS
    from products import esb_with_workers, found
    from run import takes_part

    products = found(0, tmp_path, {})
    defaults = Namespace(product=[], no_slow=False)
    for job in DOCUMENT_JOBS:
        assert [product.name for product in products if takes_part(job, product, defaults)] == ["esb", "Bento"]
        assert takes_part(job, esb_with_workers(), Namespace(product=["esb with 2 workers"], no_slow=False))


THREE_GENERATIONS = """
import os, sys, time
for _ in range(2):
    if os.fork():
        os.wait()
        sys.exit()
    os.setsid()
if not os.fork():
    while time.process_time() < 0.2:
        pass
    sys.exit()
os.wait()
print("the fourth process has used its time and ended", flush=True)
sys.stdin.read()
"""


@pytest.mark.slow
def test_the_usage_of_a_product_includes_descendants_in_other_groups_and_the_time_of_ended_ones() -> None:
    from process_usage import cpu_seconds, peak_memory

    command = [sys.executable, "-S", "-c", THREE_GENERATIONS]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as product:
        assert product.stdout is not None
        product.stdout.readline()
        assert len(peak_memory(product.pid)) == 3
        assert cpu_seconds(product.pid) > 0.15


@dataclass
class Measured:
    rate: float
    cpu: float = 100.0
    broker_cpu: float = 50.0
    memory: tuple[float, ...] = (80.0,)
    first: float = 1.0
    stored: float = 300.0


@dataclass
class Killed:
    lost: int
    twice: int
    unmarked: int = 0


def test_the_table_has_the_losses_beside_the_rate_and_the_ratio_within_each_run() -> None:
    from table import Result, ratios, table

    own = [Measured(1000, memory=(90, 70)), Measured(100, memory=(80, 75)), Measured(1200, memory=(85, 60))]
    ours = Result("from_queue", "esb", "its outbox", own, Killed(0, 7), is_ours=True)
    other = Result("from_queue", "Other", "hope", [Measured(500), Measured(200), Measured(800)], Killed(3, 5, 2))
    lines = table([ours, other]).splitlines()
    assert lines[2] == "| from_queue | esb | its outbox | 0 | 7 | 1,000 | 100 us | 50 us | 90 + 75 MB | 1.0 s | 300 B |"
    assert lines[3].startswith("| from_queue | Other | hope | 3 | 5 (2 under new ids) | 500 |")
    elsewhere = Result("from_file", "Other", "hope", own, None)
    assert ratios([ours, other, elsewhere]).splitlines()[2:] == ["| from_queue | esb | 1.50 of Other | 0.50 to 2.00 |"]


def test_the_table_has_the_memory_of_processes_that_only_some_runs_started() -> None:
    from table import Result, table

    runs = [Measured(100, memory=(120,)), Measured(200, memory=(110, 70, 60))]
    assert "| 120 + 70 + 60 MB |" in table([Result("wide_csv", "esb", "its outbox", runs, None)])


def test_a_run_without_kills_claims_no_figure_for_losses() -> None:
    from table import Result, table

    row = table([Result("from_kafka", "esb", "its outbox", [Measured(1000)], None)]).splitlines()[2]
    assert row.startswith("| from_kafka | esb | its outbox |  |  | 1,000 |")


@pytest.mark.slow
@pytest.mark.parametrize("table", sorted((PEERS / "routes").glob("*.toml")), ids=lambda path: path.stem)
def test_our_own_side_of_a_job_is_a_valid_configuration_with_the_addresses_of_the_run(
    table: Path, tmp_path: Path
) -> None:
    from products import Place, esb

    servers = {"from_kafka": "127.0.0.1:1234", "file_to_sql": "postgresql://esb@127.0.0.1:1234/postgres"}
    servers |= dict.fromkeys(["lookup", "lookup_direct"], servers["file_to_sql"])
    broker = servers.get(table.stem, "amqp://guest:guest@127.0.0.1:1234/")
    place = Place(tmp_path, broker, 2345, "http://127.0.0.1:3456/in")
    esb().command(table.stem, place)
    text = (tmp_path / "routes.toml").read_text()
    assert not {"5432", "5672", "8080", "9090", "9092"} & set(text.replace("/", ":").replace('"', ":").split(":"))
    assert_starts(tmp_path)


def assert_starts(folder: Path) -> None:
    code, output = run_command("check", "-f", str(folder / "routes.toml"))
    assert code == 0, output


@pytest.mark.slow
def test_each_job_that_keeps_only_undelivered_messages_starts(tmp_path: Path) -> None:
    from products import Place, esb_counting

    for job in esb_counting().jobs:
        broker = "postgresql://esb@127.0.0.1:1234/postgres" if "lookup" in job else "amqp://127.0.0.1:1234/"
        esb_counting().command(job, Place(tmp_path, broker, 2345, "http://127.0.0.1:3456/in"))
        assert 'keep = "undelivered"' in (tmp_path / "routes.toml").read_text()
        assert_starts(tmp_path)


@pytest.mark.slow
def test_each_way_to_the_database_has_its_options(tmp_path: Path) -> None:
    from products import Place, ways_to_sql

    options = []
    for product in ways_to_sql():
        product.command("file_to_sql", Place(tmp_path, "postgresql://esb@127.0.0.1:1234/postgres", 2345, ""))
        assert_starts(tmp_path)
        text = (tmp_path / "routes.toml").read_text()
        options.append([key for key in ("upsert", "id_column", "keys", "map", "replace") if f"{key} = " in text])
    assert options == [
        ["map"],
        ["map", "replace"],
        [],
        ["upsert"],
        [],
        ["id_column", "keys"],
    ]


@pytest.mark.slow
def test_a_full_store_has_its_messages_delivered_and_kept(tmp_path: Path) -> None:
    from products import LONG_RETAIN, Place, esb_with_store

    (tmp_path / "run").mkdir()
    esb_with_store(30, tmp_path).command("from_queue", Place(tmp_path / "run", "amqp://127.0.0.1:1/", 2, ""))
    assert LONG_RETAIN in (tmp_path / "run" / "routes.toml").read_text()
    with closing(sqlite3.connect(tmp_path / "run" / "var" / "esb.db")) as db:
        assert db.execute("SELECT state, count(*) FROM message GROUP BY state").fetchall() == [("done", 30)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "product", "places"), [("from_mllp", "bare_loop", {"sink"}), ("table_routing", "esb", {"a", "b", "c"})]
)
async def test_a_product_makes_what_the_job_expects(name: str, product: str, places: set[str], tmp_path: Path) -> None:
    import products
    from ends import Receiver, Senders
    from jobs import JOBS
    from judge import judge

    job = JOBS[name]
    owed: set[int] = set()
    async with Receiver(job).serving() as sink:
        place = products.Place(tmp_path, "", free_port(), sink.address)
        command = getattr(products, product)().command(name, place)
        process = BusProcess(tmp_path, command, place.environment, fork=False)
        senders = Senders(job, place.port, owed)
        process.start()
        try:
            await asyncio.wait_for(senders.send(senders.prepare(range(1, 101))), 60)
            await until(lambda: sink.count() == 100)
        finally:
            process.kill()
    assert len(owed) == 100
    assert judge(job, owed, sink.take()).equal
    assert {came.place for came in sink.take()} == places


@pytest.mark.slow
def test_each_everyday_job_has_routes_that_start_and_a_file_for_bento(tmp_path: Path) -> None:
    import everyday
    import everyday_table
    from everyday_jobs import JOBS, write_labels

    everyday_table.write_routes(tmp_path, 4)
    assert_starts(tmp_path)
    folder = tmp_path / "other"
    folder.mkdir()
    write_labels(folder)
    login = {"SFTP_USER": "esb", "SFTP_ADDRESS": "127.0.0.1:1", "HOST_KEY": f"SHA256:{'A' * 43}", "KEY": "key"}
    for job in JOBS.values():
        database = "sqlite:///labels.db" if job.server == "sqlite" else "postgresql://esb@127.0.0.1:1/postgres"
        addresses = {**login, "BOX": "/box", "API": "http://127.0.0.1:1/labels", "DATABASE": database}
        everyday.write_routes(job, everyday.Place(folder, addresses))
        assert_starts(folder)
        assert (PEERS / "bento" / f"{job.name}.yaml").exists()


@pytest.mark.slow
async def test_a_turn_of_an_everyday_job_fails_if_one_value_is_wrong() -> None:
    from everyday import open_place, running_floor, take_turn
    from everyday_jobs import JOBS

    job = JOBS["xml_split_steps"]
    other_depot = replace(job, made=lambda numbers: [row | {"depot": "South"} for row in job.made(numbers)])
    async with AsyncExitStack() as stack:
        place = await open_place({}, stack)
        clock = await stack.enter_async_context(running_floor(job, place))
        assert (await take_turn(job, place, clock, range(20))).keys() == {"time, s", "processor, s"}
        with pytest.raises(ValueError, match="the output is wrong"):
            await take_turn(other_depot, place, clock, range(20, 22))


def test_a_ratio_of_an_everyday_job_is_taken_within_each_turn() -> None:
    from everyday import describe

    of_esb = [{"time": 1.0}, {"time": 4.0}, {"time": 2.0}]
    assert describe("time", of_esb, of_esb) == "2"
    assert describe("time", [{"time": 5.0}, {"time": 8.0}, {"time": 12.0}], of_esb) == "8 (5.0)"
    assert describe("time", [{}], of_esb) == ""
