"""Every command of the tutorial, the jobs and the other pages with blocks is typed in the situation that its page
describes, ends as the page implies and prints what the page shows."""

import asyncio
import json
import shutil
import sqlite3
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import pytest
from support import scripted_registry
from support.amqp_bus import publish
from support.as2_bus import certificate_of
from support.debezium import parcel_changes
from support.documents import Neighbour, Reader, blocks, commands, reading, shows
from support.list_apis import Crm, LogPlatform, serving
from support.logins import SapGateway
from support.paths import ROOT, e_invoice_standards
from support.ports import free_port
from support.servers.databases import sqlite_file
from support.servers.gnupg import PASSPHRASE, gnupg
from support.servers.hapi import FhirServer
from support.servers.kafka import Kafka
from support.servers.nginx import Nginx
from support.servers.rabbit import Rabbit
from support.waiting import block_until

pytestmark = pytest.mark.slow

DOCS = ROOT / "docs"
SAMPLE = (ROOT / "esb" / "config" / "starter" / "sample.xml").read_text()
INSTALL = "docs/getting-started/install.md"
NOT_RUN = {
    ("README.md", "python3.15 -m venv .venv && .venv/bin/pip install ."): "needs a package index; .ci/smoke does this",
    ("README.md", "make demo"): "tests/examples/test_demo.py runs it",
    ("README.md", "make test"): "runs tests itself",
    (INSTALL, "python3.15 -m venv .venv"): "prepares the next line",
    (INSTALL, ".venv/bin/pip install ."): "needs a package index; .ci/smoke installs the wheel in this way",
    (INSTALL, "export PATH=$PWD/.venv/bin:$PATH"): "belongs to the line before",
}
"""What is not typed here, and why."""
ELSEWHERE = {
    "docs/tasks/sql-server.md": "tests/docs/test_sql_server_page.py",
    "docs/tasks/standby.md": "tests/deploy/test_standby_files.py",
    "docs/tasks/record-traffic.md": "tests/testing/test_recordings.py",
    "docs/tasks/write-a-broker-adapter.md": "tests/docs/test_redis_streams.py",
    "README.md": "tests/docs/test_readme.py",
    INSTALL: ".ci/smoke",
    "docs/reference/commands.md": "tests/docs/test_runbook_commands.py",
}
"""Pages whose blocks another file types. The examples of error pages: tests/docs/test_error_examples.py; those of
patterns: tests/docs/test_patterns.py."""
Situation = Callable[[Reader, ExitStack], dict[int, Callable[[], object]]]
"""Makes what a page takes for granted; gives what happens before a block, by its number among the shell's blocks."""


@pytest.fixture
def reader(tmp_path: Path) -> Iterator[Reader]:
    with reading(tmp_path) as made:
        yield made


def walk(page: Path, reader: Reader, before: dict[int, Callable[[], object]]) -> None:
    """The blocks of a page, in order."""
    number = 0
    for block in blocks(page):
        if block.kind in ("sh", "console"):
            number += 1
            before.get(number, lambda: None)()
        reader.follow(block)


def test_the_tutorial(reader: Reader) -> None:
    reader.ports = {"9001": free_port()}

    def in_the_shop() -> None:
        reader.folder = reader.folder / "shop"

    walk(DOCS / "getting-started" / "tutorial.md", reader, {2: in_the_shop})
    assert "\n!" not in reader.terminal.type("esb status").text
    assert reader.terminal.type("esb test").code == 0


def test_the_guide_to_mapping(reader: Reader) -> None:
    walk(DOCS / "tasks" / "map-an-order.md", reader, {})


@pytest.mark.gnupg
def test_the_page_of_openpgp(reader: Reader) -> None:
    (reader.folder / "secrets").mkdir()
    with gnupg() as peer:
        keys = {"our-key.asc": peer.private("esb"), "our-phrase": PASSPHRASE, "bank.asc": peer.public("bank")}
    for name, text in keys.items():
        (reader.folder / "secrets" / name).touch(0o600)
        (reader.folder / "secrets" / name).write_text(text)
    walk(DOCS / "tasks" / "openpgp.md", reader, {})


def test_the_page_of_as2(reader: Reader) -> None:
    walk(DOCS / "reference" / "adapters" / "as2.md", reader, {})
    shutil.copy(DOCS.parent / "examples/partners/certificates/bolt.pem", reader.folder / "certificates")
    checked = reader.terminal.type("esb check")
    assert checked.text.strip().endswith("no errors"), checked.text


def test_the_page_of_partners(reader: Reader) -> None:
    def with_a_partner() -> None:
        shutil.copy(DOCS.parent / "examples/partners/certificates/bolt.pem", reader.folder / "certificates")

    def with_more_certificates() -> None:
        (reader.folder / "certificates/bolt-new.pem").write_bytes(certificate_of("NEXT"))
        (reader.folder / "certificates/cora.pem").write_bytes(certificate_of("OLD"))

    walk(DOCS / "tasks" / "partners.md", reader, {2: with_a_partner, 3: with_more_certificates})


def test_the_page_of_debezium(reader: Reader) -> None:
    walk(DOCS / "reference" / "formats" / "debezium.md", reader, {})


def test_the_page_of_cloudevents(reader: Reader) -> None:
    walk(DOCS / "tasks" / "cloudevents.md", reader, {})


def test_the_page_of_functions(reader: Reader) -> None:
    walk(DOCS / "reference" / "functions.md", reader, {})


def test_the_page_of_maps(reader: Reader) -> None:
    walk(DOCS / "reference" / "maps.md", reader, {})


@pytest.mark.parametrize(
    "name", ["call-an-api.md", "dates.md", "passwords.md", "map-from-samples.md", "routing-tables.md"]
)
def test_a_page_that_needs_no_bus(reader: Reader, name: str) -> None:
    walk(DOCS / "tasks" / name, reader, {})


@pytest.mark.curl
def test_the_page_of_https(reader: Reader) -> None:
    reader.ports = {"8443": free_port()}
    walk(DOCS / "tasks" / "https.md", reader, {})


def test_the_page_of_erasure(reader: Reader) -> None:
    reader.ports = {"8080": free_port()}
    walk(DOCS / "tasks" / "erasure.md", reader, {})


def test_the_page_of_mqtt(reader: Reader) -> None:
    walk(DOCS / "reference" / "adapters" / "mqtt.md", reader, {})


def neighbour(reader: Reader, stack: ExitStack, port: str) -> Neighbour:
    """The system behind a target of the page."""
    made = Neighbour()
    reader.ports[port] = made.port
    stack.enter_context(made.there())
    return made


def posted(made: Neighbour, count: int) -> list[tuple[str, bytes]]:
    """What it took, when it took so many."""
    deadline = time.monotonic() + 60
    while len(made.bodies) < count and time.monotonic() < deadline:
        time.sleep(0.05)
    assert len(made.bodies) == count
    return sorted(made.bodies)


def job(reader: Reader, name: str, before: dict[int, Callable[[], object]] | None = None) -> None:
    reader.ports.setdefault("8080", free_port())
    walk(DOCS / "tasks" / "jobs" / f"{name}.md", reader, before or {})


def test_the_job_csv_folder_to_http(reader: Reader) -> None:
    with ExitStack() as stack:
        erp = neighbour(reader, stack, "9001")
        job(reader, "csv-folder-to-http")
        assert sorted(body for _, body in posted(erp, 3)) == [
            b'{"id":"4711","total":120.50}',
            b'{"id":"4712","total":15.00}',
            b'{"id":"4713","total":80.00}',
        ]


def test_the_job_csv_to_database_and_api(reader: Reader) -> None:
    with ExitStack() as stack:
        erp, chat = neighbour(reader, stack, "9001"), neighbour(reader, stack, "9002")
        job(reader, "csv-to-database-and-api")
        assert posted(erp, 2)[0][1] == b'{"number":"A-1","amount":1234.50,"day":"2026-12-21"}'
        assert "quarantined" in json.loads(posted(chat, 1)[0][1])["title"]
        (problem,) = (line for line in reader.terminal.type("esb status").text.splitlines() if line.startswith("! "))
        assert problem.startswith("! incident") and "held messages (quarantined): 2" in problem
        assert "1 accepted message became 4 parts" in reader.terminal.type("esb quality").text
    with closing(sqlite3.connect(reader.folder / "orders.db")) as database:
        assert sorted(database.execute("SELECT number, amount FROM orders")) == [("A-1", 1234.5), ("A-3", 12.5)]


def test_the_job_expire_and_order(reader: Reader) -> None:
    with ExitStack() as stack:
        machines = neighbour(reader, stack, "9006")
        machines.answer = lambda path, body: (503, b"off") if path.endswith("/M1") else (200, b"done")
        job(reader, "expire-and-order")
        assert [path for path, _ in posted(machines, 1)] == ["/machines/M2"]


def test_the_job_api_page_by_page(reader: Reader) -> None:
    first = b'{"data": [{"id": 17, "updated": "a"}, {"id": 18, "updated": "b"}], "next": "/orders?page=2"}'
    with ExitStack() as stack:
        shop = neighbour(reader, stack, "9007")
        shop.answer = lambda path, body: (200, b'{"data": [{"id": 19, "updated": "c"}]}' if "page" in path else first)
        job(reader, "api-page-by-page", {2: lambda: posted(shop, 2)})


def test_the_job_debezium_to_a_table(reader: Reader, kafka: Kafka, monkeypatch: pytest.MonkeyPatch) -> None:
    def has_last_row() -> bool:
        with closing(sqlite3.connect(reader.folder / "copy.db")) as database:
            rows = database.execute("SELECT id, weight, note FROM parcels").fetchall()
        return rows == [(1, "12.345", "a long note"), (3, None, "again")]

    monkeypatch.setattr(scripted_registry, "PATH", "")
    with scripted_registry.scripted_registry() as registry:
        reader.ports = {"9092": int(kafka.address.rpartition(":")[2]), "8081": int(registry.url.rpartition(":")[2])}
        kafka.produce(kafka.make_topic("depot.public.parcels", 2), parcel_changes(registry))
        job(reader, "debezium-to-a-table", {2: lambda: block_until(has_last_row, seconds=120)})
        assert "quarantine" not in reader.terminal.type("esb messages").text


def test_the_job_route_rabbitmq_by_content(reader: Reader, broker: Rabbit, request: pytest.FixtureRequest) -> None:
    request.addfinalizer(broker.delete_queues)
    for queue in ("orders", "domestic", "export"):
        asyncio.run(publish(broker, queue))
    reader.ports = {"5672": broker.port}
    job(reader, "route-rabbitmq-by-content")


def test_the_job_order_to_cash(reader: Reader) -> None:
    """tests/examples/test_order_to_cash.py runs the process."""
    job(reader, "order-to-cash")
    assert "warning" not in reader.terminal.type("esb check").text


def test_the_job_find_or_create(reader: Reader) -> None:
    customers: list[dict[str, object]] = []

    def find_or_create(path: str, body: bytes) -> tuple[int, bytes]:
        if body:
            customers.append({"id": len(customers) + 1, **json.loads(body)})
        return 200, json.dumps(customers[-1] if body else {"customers": customers}).encode()

    with ExitStack() as stack:
        neighbour(reader, stack, "9001").answer = find_or_create
        job(reader, "find-or-create")
    assert customers == [{"id": 1, "code": "C-7", "name": "Ada"}]


def test_the_job_sap_odata(reader: Reader) -> None:
    with SapGateway("password-of-esb").serving() as sap:
        reader.ports["9001"] = sap.server_port
        job(reader, "sap-odata", {2: sap.sessions.clear})
    assert [json.loads(body)["PurchaseOrderByCustomer"] for body in sap.created] == ["A-1", "A-2"]
    assert sap.fetches == 2


def test_the_job_crm_pages_and_upsert(reader: Reader) -> None:
    names = {"Early": 2019, "Adams": 2021, "Baker": 2022, "Clark": 2023}
    contacts = [{"LastName": name, "SystemModstamp": f"{year}-05-01T10:00:00Z"} for name, year in names.items()]
    crm = Crm(contacts, [{"Number__c": "L-1", "LastName": "Maier"}])
    with serving(crm) as api:
        reader.ports["9012"] = api.port
        job(reader, "crm-pages-and-upsert")
    assert crm.collections == [3]
    assert [(lead["Number__c"], lead["LastName"]) for lead in crm.leads] == [("L-1", "Meier"), ("L-3", "Okafor")]


def test_the_job_logs_to_opensearch(reader: Reader) -> None:
    platform = LogPlatform(busy=[2])
    with serving(platform) as api:
        reader.ports["9012"] = api.port
        job(reader, "logs-to-opensearch")
    assert [document["order"] for document in platform.documents.values()] == ["A-1", "A-2"]
    assert platform.items == 4


def test_the_job_zip_to_rolling_csv(reader: Reader) -> None:
    job(reader, "zip-to-rolling-csv")


def test_the_job_xml_order_to_json(reader: Reader) -> None:
    job(reader, "xml-order-to-json")


def test_the_job_rows_to_nested_and_back(reader: Reader) -> None:
    job(reader, "rows-to-nested-and-back")


def test_the_job_xml_or_json_in_a_field(reader: Reader) -> None:
    job(reader, "xml-or-json-in-a-field")


def test_the_job_file_to_file_json(reader: Reader) -> None:
    job(reader, "file-to-file-json")


@pytest.mark.curl
def test_the_job_http_request_reply(reader: Reader) -> None:
    with ExitStack() as stack:
        stock = neighbour(reader, stack, "9003")
        stock.answer = lambda path, body: (200, b'{"article": "A1", "left": 7}')
        job(reader, "http-request-reply")
        posted(stock, 2)


@pytest.mark.curl
def test_the_job_pass_a_request_on(reader: Reader, nginx: Nginx) -> None:
    reader.ports["9003"] = nginx.port
    job(reader, "pass-a-request-on")


@pytest.mark.curl
def test_the_job_look_something_up(reader: Reader) -> None:
    rows = "CREATE TABLE prices (sku, currency, price); INSERT INTO prices VALUES ('A1', 'EUR', 12.5)"
    sqlite_file(reader.folder / "prices.db").run(rows)
    job(reader, "look-something-up")


@pytest.mark.curl
def test_the_job_look_up_by_soap(reader: Reader) -> None:
    envelope = b'<e:Envelope xmlns:e="http://schemas.xmlsoap.org/soap/envelope/"><e:Body>%b</e:Body></e:Envelope>'
    stock = envelope % b'<Stock xmlns="urn:stock"><Left>7</Left></Stock>'
    fault = envelope % b"<e:Fault><faultcode>e:Server</faultcode><detail><UnknownSku/></detail></e:Fault>"
    with ExitStack() as stack:
        erp = neighbour(reader, stack, "9001")
        erp.answer = lambda path, body: (200, stock) if b">A1</" in body else (500, fault)
        job(reader, "look-up-by-soap")
        assert b'<Plant xmlns="urn:stock">Linz<' in posted(erp, 1)[0][1]


def test_the_job_soap_call_a_service(reader: Reader) -> None:
    job(reader, "soap-call-a-service")


@pytest.mark.curl
def test_the_job_soap_one_more_element(reader: Reader) -> None:
    job(reader, "soap-one-more-element")


def test_the_job_nightly_timer(reader: Reader) -> None:
    with ExitStack() as stack:
        report = neighbour(reader, stack, "9005")
        job(reader, "nightly-timer")
        assert posted(report, 1)[0][0].startswith("/report/20")


@pytest.mark.curl
def test_the_job_partner_keys_and_dedupe(reader: Reader) -> None:
    job(reader, "partner-keys-and-dedupe")
    assert len(list((reader.folder / "out").iterdir())) == 1


def test_the_job_two_systems_one_down(reader: Reader) -> None:
    with ExitStack() as stack:
        crm = Neighbour()
        reader.ports["9004"] = crm.port
        job(reader, "two-systems-one-down", {2: lambda: stack.enter_context(crm.there())})
        posted(crm, 1)


def test_the_job_xml_orders_by_content(reader: Reader) -> None:
    with ExitStack() as stack:
        shop, ledger = neighbour(reader, stack, "9001"), neighbour(reader, stack, "9002")
        job(reader, "xml-orders-by-content")
        posted(shop, 2)
        posted(ledger, 1)


def test_the_job_e_invoice(reader: Reader) -> None:
    shutil.copytree(e_invoice_standards() / "ubl-2.1", reader.folder / "contracts" / "ubl-2.1")
    job(reader, "e-invoice")


def test_the_job_host_export_to_json(reader: Reader) -> None:
    job(reader, "host-export-to-json")


def test_the_job_large_csv_to_database(reader: Reader) -> None:
    job(reader, "large-csv-to-database")


def test_the_job_replace_a_table(reader: Reader) -> None:
    job(reader, "replace-a-table")


def test_the_job_keep_a_table_equal(reader: Reader) -> None:
    job(reader, "keep-a-table-equal")


def test_the_job_head_and_lines(reader: Reader) -> None:
    job(reader, "head-and-lines")


def test_the_job_export_a_query(reader: Reader) -> None:
    job(reader, "export-a-query")


def test_the_job_cobol_file_to_csv(reader: Reader) -> None:
    job(reader, "cobol-file-to-csv")


def test_the_job_failover_pair(reader: Reader) -> None:
    with ExitStack() as stack:
        first, second = Neighbour(), neighbour(reader, stack, "9002")
        reader.ports["9001"] = first.port
        job(reader, "failover-pair", {2: lambda: stack.enter_context(first.there())})
        posted(first, 1)
        posted(second, 1)


def test_the_job_old_to_new_system(reader: Reader) -> None:
    job(reader, "old-to-new-system")


def test_the_job_lines_to_one_order(reader: Reader) -> None:
    job(reader, "lines-to-one-order")


def test_the_job_edi_856_from_json(reader: Reader) -> None:
    job(reader, "edi-856-from-json")


def test_the_job_edi_837_claims(reader: Reader) -> None:
    job(reader, "edi-837-claims")


def test_the_job_edi_837_from_a_map(reader: Reader) -> None:
    job(reader, "edi-837-from-a-map")


def test_the_job_edi_change_one_element(reader: Reader) -> None:
    job(reader, "edi-change-one-element")


def test_the_job_edi_totals(reader: Reader) -> None:
    job(reader, "edi-totals")


def test_the_job_prices_from_a_list(reader: Reader) -> None:
    job(reader, "prices-from-a-list")


def test_the_job_closed_on_holidays(reader: Reader) -> None:
    job(reader, "closed-on-holidays")


def test_the_job_hl7_from_an_analyser(reader: Reader) -> None:
    job(reader, "hl7-from-an-analyser")


def test_the_job_hl7_own_acknowledgement(reader: Reader) -> None:
    job(reader, "hl7-own-acknowledgement")


def test_the_job_hl7_to_fhir_patient(reader: Reader, hapi: FhirServer) -> None:
    reader.ports |= {"8090": hapi.port, "2575": free_port()}
    job(reader, "hl7-to-fhir-patient")
    (patient,) = block_until(lambda: hapi.search("Patient?identifier=urn:example:mrn|4711"))
    assert (patient["id"], patient["name"], patient["gender"]) == ("mrn-4711", [{"family": "DOE"}], "female")
    assert patient["birthDate"] == "1980-02"


def test_the_job_hl7_to_fhir_observations(reader: Reader, hapi: FhirServer) -> None:
    reader.ports |= {"8090": hapi.port, "2575": free_port()}
    job(reader, "hl7-to-fhir-observations")
    block_until(lambda: hapi.search("Observation?identifier=LAB-41-3"))
    number, text, missing = (item for n in "123" for item in hapi.search(f"Observation?identifier=LAB-41-{n}"))
    assert number["valueQuantity"] == {"value": 13.1, "unit": "g/dL"}
    assert number["subject"] == {"reference": "Patient/mrn-4711"}
    assert (text["valueString"], missing["status"]) == (">^300", "cancelled")
    assert not {"valueString", "valueQuantity"} & set(missing)
    assert [hapi.call(f"Observation?identifier=LAB-41-{n}&_summary=count")["total"] for n in "14"] == [1, 0]


def test_the_page_of_asking_first(reader: Reader) -> None:
    walk(DOCS / "tasks" / "ask-first.md", reader, {})


def test_the_job_hl7_pdf(reader: Reader) -> None:
    job(reader, "hl7-pdf")


def test_the_job_hl7_report_text(reader: Reader) -> None:
    job(reader, "hl7-report-text")


def test_the_job_hl7_times(reader: Reader) -> None:
    job(reader, "hl7-times")


def test_the_job_hl7_add_a_segment(reader: Reader) -> None:
    job(reader, "hl7-add-a-segment")


def test_the_job_hl7_drop_an_order(reader: Reader) -> None:
    job(reader, "hl7-drop-an-order")


def test_the_job_hl7_message_for_each_order(reader: Reader) -> None:
    job(reader, "hl7-message-for-each-order")


def test_the_job_hl7_result_from_json(reader: Reader) -> None:
    job(reader, "hl7-result-from-json")


def test_the_job_hl7_walk_orders(reader: Reader) -> None:
    job(reader, "hl7-walk-orders")


def test_the_job_hl7_identifiers(reader: Reader) -> None:
    job(reader, "hl7-identifiers")


def test_the_job_hl7_drop_segments(reader: Reader) -> None:
    job(reader, "hl7-drop-segments")


def test_the_job_hl7_set_fields(reader: Reader) -> None:
    job(reader, "hl7-set-fields")


def test_the_job_mirth_admission_feed(reader: Reader) -> None:
    job(reader, "mirth-admission-feed")


def test_the_job_mirth_order_and_response(reader: Reader) -> None:
    job(reader, "mirth-order-and-response")


def test_the_job_mirth_results_to_a_database(reader: Reader) -> None:
    with closing(sqlite3.connect(reader.folder / "clinic.db")) as database:
        schema = reader.folder / "schema.sql"
        job(reader, "mirth-results-to-a-database", {1: lambda: database.executescript(schema.read_text())})
        rows = "SELECT patient, taken, code, value FROM result JOIN report ON report.id = report ORDER BY code"
        block_until(lambda: len(database.execute(rows).fetchall()) >= 3)
        assert database.execute(rows).fetchall() == [
            (2, "2026-02-28", "COLOUR", "amber"),
            (1, "2026-03-01T08:30:00-06:00", "K", "4.1"),
            (1, "2026-03-01T08:30:00-06:00", "NA", "140"),
        ]
        assert database.execute("SELECT count(*) FROM report").fetchone() == (2,)


def test_the_job_letter_from_a_template(reader: Reader) -> None:
    job(reader, "letter-from-a-template")


def test_the_job_query_for_each_message(reader: Reader) -> None:
    job(reader, "query-for-each-message")


def test_the_job_store_the_partners_id(reader: Reader) -> None:
    job(reader, "store-the-partners-id")


def test_the_job_compare_two_data_sets(reader: Reader) -> None:
    job(reader, "compare-two-data-sets")


def test_the_job_legacy_program(reader: Reader) -> None:
    job(reader, "legacy-program")


def test_the_job_bank_file_control_totals(reader: Reader) -> None:
    job(reader, "bank-file-control-totals")


def test_the_job_mended_and_released(reader: Reader) -> None:
    job(reader, "mended-and-released")


@pytest.mark.quick
def test_every_job_has_its_test() -> None:
    pages = {page.stem for page in (DOCS / "tasks" / "jobs").glob("*.md")} - {"README"}
    assert pages == {
        name.removeprefix("test_the_job_").replace("_", "-") for name in globals() if "test_the_job_" in name
    }


def test_the_expressions_page(reader: Reader) -> None:
    (reader.folder / "order.xml").write_text(SAMPLE)
    walk(DOCS / "reference" / "expressions.md", reader, {})


def test_the_page_of_tests(reader: Reader) -> None:
    reader.ports = {"8080": free_port(), "9011": free_port(), "9012": free_port()}
    walk(DOCS / "tasks" / "testing.md", reader, {})


def walk_in_the_shop(page: Path, reader: Reader) -> None:
    reader.ports = {"8080": free_port(), "9100": free_port()}
    first, *rest = blocks(page)
    reader.follow(first)
    reader.folder = reader.folder / "shop"
    for block in rest:
        reader.follow(block)


def test_the_plugins_page(reader: Reader) -> None:
    walk_in_the_shop(DOCS / "tasks" / "write-a-plugin.md", reader)

    def archived() -> list[tuple[bytes]]:
        with closing(sqlite3.connect(reader.folder / "archive.db")) as database, suppress(sqlite3.OperationalError):
            return database.execute("SELECT body FROM message").fetchall()
        return []

    assert block_until(archived) == [(SAMPLE.encode(),)]


def test_the_adapters_page(reader: Reader) -> None:
    walk_in_the_shop(DOCS / "tasks" / "write-an-adapter.md", reader)


@pytest.mark.curl
def test_the_admin_page(reader: Reader) -> None:
    for line in ("esb init shop", "cd shop", "esb run &"):
        assert reader.terminal.type(line).code == 0
    walk(DOCS / "reference" / "admin-api.md", reader, {})


@pytest.mark.curl
def test_the_page_of_backups(reader: Reader) -> None:
    reader.ports = {"8080": free_port()}

    def in_the_shop() -> None:
        reader.folder = reader.folder / "shop"

    walk(DOCS / "tasks" / "backup-and-restore.md", reader, {2: in_the_shop})


def test_the_page_of_plans(reader: Reader) -> None:
    reader.ports = {"8080": free_port()}
    walk(DOCS / "tasks" / "plan-and-apply.md", reader, {})


def test_the_page_from_git_to_production(reader: Reader) -> None:
    reader.ports = {"8080": free_port()}
    walk(DOCS / "tasks" / "from-git-to-production.md", reader, {})
    assert (reader.folder / "checkout/lookups/plants.csv").read_text() == "key,to\nDE,south\nAT,south\n"


def test_the_page_of_trials(reader: Reader) -> None:
    """A canary with a wrong map is undone by what comes out otherwise, and what it sent is sent again."""
    reader.ports = {"8080": free_port()}
    walk(DOCS / "tasks" / "canary.md", reader, {})
    (sent,) = (json.loads(line) for line in (reader.folder / "erp" / "1").read_text().splitlines())
    assert sent["amount"] == 20


def test_the_page_of_explaining(reader: Reader) -> None:
    reader.ports = {"8080": free_port()}
    walk(DOCS / "tasks" / "find-a-message.md", reader, {})


def test_the_page_of_replays(reader: Reader) -> None:
    reader.ports = {"8080": free_port()}
    with ExitStack() as stack:
        erp = neighbour(reader, stack, "9001")
        erp.answer = lambda path, body: (200, b"taken") if b"currency" in body else (422, b"no currency")
        walk(DOCS / "tasks" / "replay.md", reader, {})
        assert len(posted(erp, 3)) == 3


def test_the_page_of_editors(reader: Reader) -> None:
    (reader.folder / "routes.toml").write_text("esb = 2\n")
    walk(DOCS / "tasks" / "editor-setup.md", reader, {})
    assert "routes.toml" in (reader.folder / "routes.schema.json").read_text()


def test_the_page_of_the_workbench(reader: Reader) -> None:
    walk(DOCS / "tasks" / "workbench.md", reader, {})


def test_the_page_of_environments(reader: Reader) -> None:
    walk(DOCS / "tasks" / "environments.md", reader, {})


@pytest.mark.parametrize("name", ["fixed-width.md", "cobol.md", "avro.md", "protobuf.md", "yaml.md"])
def test_the_page_of_a_format(reader: Reader, name: str) -> None:
    walk(DOCS / "reference" / "formats" / name, reader, {})


def test_the_page_of_values(reader: Reader) -> None:
    walk(DOCS / "reference" / "values.md", reader, {})


def test_the_page_of_edi(reader: Reader) -> None:
    walk(DOCS / "reference" / "formats" / "edi.md", reader, {})


def test_the_page_of_workbooks(reader: Reader) -> None:
    walk(DOCS / "reference" / "formats" / "xlsx.md", reader, {})


def test_the_page_of_contracts(reader: Reader) -> None:
    walk(DOCS / "tasks" / "contracts.md", reader, {})


def test_the_page_of_the_journal(reader: Reader) -> None:
    walk(DOCS / "tasks" / "audit.md", reader, {})


def test_the_page_of_house_rules(reader: Reader) -> None:
    walk(DOCS / "tasks" / "house-rules.md", reader, {})


def test_the_page_of_templates(reader: Reader) -> None:
    walk(DOCS / "tasks" / "templates.md", reader, {})


@pytest.mark.quick
def test_every_page_with_commands_is_typed_by_a_test() -> None:
    """A page with a block of commands has its test above, or is typed elsewhere, or its lines are in the short list."""
    here = Path(__file__).read_text()
    for page in [ROOT / "README.md", *sorted(DOCS.rglob("*.md"))]:
        shown = any(block.kind in ("sh", "console", "bash") for block in blocks(page))
        if shown and page.parent not in (
            DOCS / "tasks" / "jobs",
            DOCS / "tasks" / "patterns",
            DOCS / "reference" / "errors",
        ):
            name = page.relative_to(ROOT).as_posix()
            assert name in ELSEWHERE or f'"{page.name}"' in here, name


@pytest.mark.quick
def test_what_is_not_run_still_stands_in_its_page() -> None:
    for page, line in NOT_RUN:
        assert [line for block in blocks(ROOT / page) for item in commands(block) if item.text.startswith(line)], line


@pytest.mark.quick
def test_every_shell_block_of_the_readme_and_the_installation_is_run_or_in_the_list() -> None:
    first, _, second, *rest = blocks(ROOT / "README.md")
    (install,) = (block for block in blocks(ROOT / INSTALL) if block.kind == "sh")
    shown = {("README.md", item.text.split(" #")[0].strip()) for item in commands(first)}
    assert shown | {(INSTALL, item.text) for item in commands(install)} == NOT_RUN.keys()
    assert second.kind == "sh"
    assert [block for block in rest if block.kind in ("sh", "console", "bash")] == []


@pytest.mark.quick
def test_the_runner_sees_what_a_page_shows_wrongly() -> None:
    output = "route  accepted\norders 1\n2e112933-8d24-87b4-91be-3d88e64ce7fa.out  dead\n"
    assert shows(output, ("route accepted", "...", "ID dead"))
    assert not shows(output, ("orders 2",))
    assert not shows(output, ("ID delivered",))
    assert not shows(output, ("orders 1", "route accepted"))


def test_the_runner_sees_a_command_that_ends_otherwise_than_its_page_says(reader: Reader, tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    page.write_text("# A page\n\n```console\n$ esb check --explain E999\n```\n")
    with pytest.raises(AssertionError, match="ended with 2"):
        walk(page, reader, {})


def test_the_job_edi_control_numbers(reader: Reader) -> None:
    job(reader, "edi-control-numbers")


def test_the_job_edi_997_and_999(reader: Reader) -> None:
    job(reader, "edi-997-and-999")


def test_the_page_on_counters(reader: Reader) -> None:
    reader.ports["8080"] = free_port()
    walk(DOCS / "tasks" / "counters.md", reader, {})
