"""The examples of "routes.toml on one page" and of the README have no warning, and do what their pages say."""

import asyncio
import json
import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import aio_pika
import pytest
from support.amqp_bus import publish, waiting
from support.documents import Command, Neighbour, Reader, blocks, reading
from support.paths import ROOT
from support.ports import free_port
from support.servers.databases import sqlite_file
from support.servers.tls_rabbit import Guarded
from support.small_configs import registry
from support.smtp_server import smtp_server
from support.waiting import block_until

from esb.cli.docs import find_text
from esb.config.loader import load_with_problems
from esb.testing.harness import open_harness

PAGE = ROOT / "docs" / "getting-started" / "routes.md"
*PIECES, PRICES, ORDERS, SHIPMENTS, REPORT, LOOKUP = (block.text for block in blocks(PAGE) if block.kind == "toml")
TOP, SECRETS, ROUTE, CASES, SLIP, MAPS, GROUPS, CODES, TABLE, CONDITIONS, *SETTINGS = PIECES
CONNECTIONS, PRODUCTION, LOGINS, RETRY, ALERT = SETTINGS
COUNTRIES, DEPOTS = (block for block in blocks(PAGE) if block.file)
README = next(block.text for block in blocks(ROOT / "README.md") if block.kind == "toml")
OTHER_SECRETS = ("mq", "sftp", "api", "s3_id", "s3_key", "bank")
FRAME = TOP + SECRETS + "".join(f'{name} = "env:{name.upper()}_PASSWORD"\n' for name in OTHER_SECRETS)
FOLDER = '[route.a]\nfrom = { file = "in" }\n'
READ_XML = '{ read = "xml", arrays = ["Order.Line[*]"] }'
BROKER = CONNECTIONS.partition("[connection.erp]")[0]
WRITE = '{ write = "json" }'
(ENCRYPT,) = re.findall(r"`(\{ pgp_encrypt.*?)`", PAGE.read_text())


def list_rows(heading: str) -> list[list[str]]:
    """The code in the second column of the table of a section, row by row."""
    section = PAGE.read_text().split(f"\n## {heading}\n")[1].split("\n## ")[0]
    return [re.findall(r"`(.*?)`", cell) for cell in re.findall(r"^\|.*? \| (`.*) \|$", section, re.MULTILINE)]


def folders(*names: str) -> str:
    return "".join(f'[target.{name}]\nfile = "{name}"\n' for name in names)


TARGETS = ["\n".join(row) + "\n" for row in list_rows("Targets")]
GROUPING = f'{FOLDER}to = ["out"]\n{GROUPS}{folders("out")}'


def with_steps(*steps: str) -> str:
    return f'{FOLDER}do = [{", ".join(steps)}]\nto = ["out"]\n{folders("out")}'


def list_fragments() -> Iterator[str]:
    """Each block and each row of a table, with what the page leaves out around it."""
    as_json, *tables, csv_writer, excel, fixed, xml = list_rows("Formats")
    rows, valid_rows, lines, *plain, mapped, each, enrich, pages, ask, reply = list_rows("Steps")
    query, api = (next(target for target in TARGETS if word in target) for word in ("SELECT", "POST"))
    yield ROUTE + ALERT
    yield CONNECTIONS
    yield with_steps(*fixed)
    yield f'{FOLDER}do = [{{ read = "json" }}]\n{CASES}{folders("review", "erp")}'
    yield f"{FOLDER}do = [{READ_XML}]\n{TABLE}{folders('erp', 'export')}"
    yield f"{FOLDER}do = [{as_json[0]}]\n{CONDITIONS}{folders('erp', 'export')}"
    for (line,) in list_rows("Sources"):
        if line.startswith("{"):
            each_run = "safe_to_repeat = true\n" * ("poll" in line and "state" not in line)
            yield f'[route.a]\nfrom = {line}\nto = ["out"]\n{folders("out")}{each_run}'
        else:
            steps = f"do = [{as_json[0]}, {reply[0]}]\n" * ("route:" in line)
            yield f'[route.price]\nfrom = {{ http = "POST /a", {line} }}\n{steps}to = ["erp"]\n[target.erp]\n{api}'
    yield with_steps(*as_json)
    for read, write, *_ in (row + csv_writer for row in (*tables, excel)):
        if "header" in write:
            yield with_steps(as_json[0], write)
        yield with_steps(read, *rows, write) + 'name = "all.csv"\nappend = true\n'
    yield f'{LOGINS}[route.a]\nfrom = {{ http = "POST /a", auth = "partners" }}\nto = ["crm", "shop"]\n' + "".join(
        f'[target.{name}]\n{api}auth = "{name}"\n' for name in ("crm", "shop")
    )
    for (step,) in plain:
        yield with_steps(as_json[0], step, WRITE)
    (lookup,) = re.findall(r"`(lookup\(.*?)`", PAGE.read_text())
    names = f"[map.order]\nname = '{lookup}'\nbuyer = 'default(lookup(\"customers\", body.no).name, \"\")'\n"
    yield with_steps(as_json[0], *mapped, WRITE) + CODES + names
    yield with_steps(xml[0], *lines, WRITE)
    yield with_steps(tables[0][0], *each, WRITE) + "[map.line]\nsku = 'item.sku'\n"
    yield with_steps(xml[0], *mapped, xml[1]) + MAPS
    yield with_steps(as_json[0], *pages, WRITE) + '[target.shop]\nhttp = "GET https://shop.example.org/articles"\n'
    to_route, from_route = re.findall(r"`((?:to|from) = .{2}\W?route.*?)`", PAGE.read_text())
    yield f"{FOLDER}{to_route}\n" + with_steps(*as_json).replace(FOLDER, f"[route.lines]\n{from_route}\n")
    yield GROUPING
    yield with_steps(tables[0][0], *valid_rows, WRITE)
    yield f'{FOLDER}do = [{as_json[0]}]\n{SLIP}{folders("upload")}retry = "short"\n{RETRY}'
    yield with_steps(as_json[0], *enrich, WRITE) + f"[target.stock]\n{query}"
    yield with_steps(as_json[0], *ask, WRITE) + f"[target.carrier]\n{api}[map.order]\nid = 'body.id'\n"
    for target in TARGETS:
        if "SELECT" not in target:
            yield f'{FOLDER}do = [{", ".join(xml if "soap" in target else as_json)}]\nto = ["out"]\n[target.out]\n{target}'
    for outcome in re.findall(r'`("(?:park|reply \d+)"|\{ (?:drop|quarantine) = .*?\})`', PAGE.read_text()):
        yield LOOKUP.partition('owner = "it@example.org"\n')[2].replace('"reply 404"', outcome)


@pytest.mark.parametrize(
    "text",
    [
        *(README, PRICES, ORDERS, SHIPMENTS, REPORT, LOOKUP),
        *(FRAME + text for text in list_fragments()),
        pytest.param(FRAME + with_steps(ENCRYPT), marks=pytest.mark.gnupg),
    ],
)
def test_an_example_has_no_error_and_no_warning(text: str, tmp_path: Path) -> None:
    (tmp_path / "routes.toml").write_text(text + BROKER * ('connection = "mq"' in text and BROKER not in text))
    (tmp_path / "lookups").mkdir()
    if "order@1" in text:
        (tmp_path / "contracts").mkdir()
        (tmp_path / "contracts" / "order@1.json").write_text('{"type": "object"}')
    (tmp_path / COUNTRIES.file).write_text(COUNTRIES.text)
    (tmp_path / DEPOTS.file).write_text(DEPOTS.text)
    (tmp_path / "lookups" / "products.csv").write_text("sku,name\nA1,Door\n")
    (tmp_path / "lookups" / "customers.sql.csv").write_text("no,name\n7,Doe\n")
    _, problems = load_with_problems(tmp_path / "routes.toml", registry(), {})
    assert [str(problem) for problem in problems] == []


@pytest.mark.slow
def test_each_target_can_fill_its_placeholders(tmp_path: Path) -> None:
    for_json = [target for target in TARGETS if "soap" not in target]
    names = [f"t{number}" for number in range(len(for_json))]
    targets = "".join(f"[target.{name}]\n{target}" for name, target in zip(names, for_json, strict=True))
    route = f'{FOLDER}do = [{{ read = "json" }}]\nto = {json.dumps(names)}\n'
    (tmp_path / "routes.toml").write_text(FRAME + BROKER + route + targets)
    order = {"id": 7, "country": "DE", "total": 5, "number": 7, "shop": 1, "sku": "A", "email": "doe@example.org"}
    (tmp_path / "order.json").write_text(json.dumps(order))
    with reading(tmp_path) as reader:
        see(reader, "esb explain a order.json", "=> goes to t0, ...")


def test_production_replaces_the_addresses_of_an_included_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (include,) = re.findall(r"`(include = .*?)`", PAGE.read_text())
    (tmp_path / "routes.d").mkdir()
    (tmp_path / "routes.d" / "orders.toml").write_text(CONNECTIONS)
    (tmp_path / "routes.prod.toml").write_text(PRODUCTION)
    (tmp_path / "routes.toml").write_text(f"{include}\n{FRAME}")
    monkeypatch.setenv("ESB_ENV", "prod")
    config, problems = load_with_problems(tmp_path / "routes.toml", registry(), {})
    assert (problems, config.targets["erp-orders"].main_value) == ([], "POST https://erp.example.org/api/orders")


def test_the_page_is_the_topic_routes() -> None:
    assert (find_text("routes") or "").startswith("# routes.toml on one page")


def see(reader: Reader, line: str, *shown: str) -> None:
    reader.does(Command(line, 0, shown, PAGE.name))


@pytest.mark.slow
def test_the_functions_and_maps_give_the_results_that_the_page_states(tmp_path: Path) -> None:
    examples = re.findall(r"^\| `([^`]+)` \| `([^`]+)` \|$", PAGE.read_text(), re.MULTILINE)
    assert len(examples) > 10
    steps = (READ_XML, '{ map = "order" }', '{ write = "xml", root = "Order" }')
    line = "<Line><Qty>2</Qty><Price>1.125</Price></Line>"
    (tmp_path / "order.xml").write_text(f'<Order id="7" xmlns="urn:shop"><Name>Doe</Name>{line}</Order>')
    (tmp_path / "routes.toml").write_text(TOP + with_steps(*steps) + MAPS)
    with reading(tmp_path) as reader:
        printed = reader.terminal.type(f"esb eval '[{', '.join(example for example, _ in examples)}]'").text
        assert json.loads(printed) == [json.loads(result) for _, result in examples]
        see(
            reader,
            "esb explain a order.xml --output out | sed 's/^ *//' | tr -d '\\n'",
            '...<Order version="2"><id>7</id><customer><name>Doe</name></customer><first>2</first><note>none</note>'
            "<freight>0</freight><total>2.25</total>"
            "<Line><position>1</position><order>7</order><quantity>2</quantity></Line></Order>",
        )


@pytest.mark.parametrize(("encoding", "delimiter"), [("cp1252", ";"), ("utf-8-sig", ";"), ("utf-16", "\t")])
async def test_one_read_takes_each_form_that_excel_saves(encoding: str, delimiter: str) -> None:
    read = list_rows("Formats")[2][0]
    route = f'[route.a]\nfrom = {{ memory = "in" }}\ndo = [{read}, {WRITE}]\nto = ["out"]\n'
    text = "sku;price;due\r\nTür;1.250,50;24.12.2026\r\n".replace(";", delimiter)
    async with open_harness(f'esb = 2\n[defaults]\nowner = "it"\n{route}[target.out]\nmemory = "out"\n') as harness:
        await harness.send("a", text.encode(encoding))
        await harness.advance(3)
        (body,) = harness.targets["out"].bodies
    assert json.loads(body) == {"rows": [{"sku": "Tür", "price": 1250.5, "due": "2026-12-24"}]}


@contextmanager
def running(folder: Path, text: str) -> Iterator[Reader]:
    (folder / "routes.toml").write_text(text)
    with reading(folder, env={"MQ_PASSWORD": "guest"}) as reader:
        reader.follow(COUNTRIES)
        see(reader, "esb run &")
        yield reader


@contextmanager
def routing(folder: Path, text: str, guarded: Guarded, *orders: str) -> Iterator[tuple[Reader, Neighbour]]:
    """A bus with these orders in its queue, and the API behind its target `erp`."""
    broker = guarded.node
    asyncio.run(publish(broker, "orders", *(aio_pika.Message(order.encode()) for order in orders)))
    text = guarded.in_place_of("amqps://mq.example.org", text, folder)
    try:
        with (
            Neighbour().there() as erp,
            running(folder, text.replace("https://erp.example.org", f"http://127.0.0.1:{erp.port}")) as reader,
        ):
            yield reader, erp
    finally:
        broker.delete_queues()


@pytest.mark.rabbitmq
def test_the_readme_sends_german_orders_as_json_and_the_others_as_csv(tmp_path: Path, guarded: Guarded) -> None:
    order = "<Order><Id>{0}-1</Id><Country>{0}</Country><Total>12.50</Total></Order>"
    with routing(tmp_path, README, guarded, *map(order.format, ("DE", "FR", "IT"))) as (reader, erp):
        see(reader, "cat out/export.csv", "id,country,total", "FR-1,FR,12.50", "IT-1,IT,12.50")
        block_until(lambda: erp.bodies)
        assert erp.bodies == [("/orders", b'{"id":"DE-1","country":"DE","total":12.50}')]


@pytest.mark.rabbitmq
def test_the_daily_file_has_the_orders_that_the_table_drops_or_parks(tmp_path: Path, guarded: Guarded) -> None:
    broker = guarded.node
    order = '<Order id="1"><Country>{}</Country><Line><Qty>2</Qty><Price>1.50</Price></Line></Order>'
    countries = ("DE", "CH", "XX", "FR")
    asyncio.run(publish(broker, "export"))
    with routing(tmp_path, ORDERS, guarded, *map(order.format, countries)) as (reader, erp):
        see(reader, "cat out/orders*.csv", "id,country,total", *(f"1,{country},3.00" for country in countries))
        see(reader, "esb held", "parked 1 orders ...")
        block_until(lambda: len(erp.bodies) == 2 and asyncio.run(waiting(broker, "export")) == 1)


@pytest.mark.slow
def test_the_price_list_is_loaded_without_its_invalid_row(tmp_path: Path) -> None:
    database = sqlite_file(tmp_path / "erp.db")
    database.run("CREATE TABLE prices (sku TEXT UNIQUE, name TEXT, price NUMERIC)")
    (tmp_path / "in").mkdir()
    (tmp_path / "in" / "list.csv").write_text("Article no.;Name;Price\nA1;Tür;1.250,50\nB2;Tor;n/a\n", "cp1252")
    os.utime(tmp_path / "in" / "list.csv", (0, 0))  # a new file from before the start may be unfinished
    text = re.sub(
        r"sql = .*\ntls = .*\npassword = .*", 'sql = "sqlite:///erp.db"', PRICES.replace(SECRETS.split("  ")[0], "")
    )
    with running(tmp_path, text) as reader:
        see(reader, "cat in/bad/*.csv | cut -d';' -f1", "B2")
        block_until(lambda: database.run("SELECT * FROM prices") == ["A1|Tür|1250.5"])


@pytest.mark.slow
@pytest.mark.curl
def test_a_get_request_is_answered_from_the_database(tmp_path: Path) -> None:
    rows = "CREATE TABLE prices (sku, name, price); INSERT INTO prices VALUES ('A1', 'Door', 12.5)"
    sqlite_file(tmp_path / "shop.db").run(rows)
    address = f"127.0.0.1:{free_port()}"
    with running(tmp_path, LOOKUP.replace("127.0.0.1:8080", address)) as reader:
        see(
            reader,
            f"curl -s {address}/prices/A1",
            "...<Price><sku>A1</sku><name>Door</name><price>12.5</price></Price>",
        )
        see(reader, f"curl -s -o /dev/null -w '%{{http_code}}' {address}/prices/B2", "404")


@pytest.mark.slow
def test_the_rows_of_an_order_become_one_message(tmp_path: Path) -> None:
    (tmp_path / "in").mkdir()
    (tmp_path / "in" / "rows.csv").write_text("order,sku,amount\n7,A1,1.50\n8,A1,5\n9,A1,free\n7,B2,2\n")
    text = f'esb = 2\n{GROUPING}name = "{{body.order}}.json"\n[defaults]\nowner = "it"\n'
    with running(tmp_path, text) as reader:
        see(reader, "cat out/7.json", '{"order":"7","total":3.50,"lines":[{"sku":"A1"},{"sku":"B2"}]}')
        see(reader, "cat out/8.json", '{"order":"8","total":5,"lines":[{"sku":"A1"}]}')
        see(reader, "ls out", "7.json  8.json")


@pytest.mark.slow
async def test_the_report_is_mailed_only_if_it_has_rows(tmp_path: Path) -> None:
    database = sqlite_file(tmp_path / "shop.db")
    await asyncio.to_thread(database.run, "CREATE TABLE invoices (no, amount, due)")

    def export_twice(text: str) -> None:
        with running(tmp_path, text) as reader:
            see(reader, "esb sources run overdue")
            see(reader, "esb messages", "...dropped...nothing is overdue")
            database.run("INSERT INTO invoices VALUES ('R1', 100.5, '2020-01-01'), ('R2', 20, '2020-01-01')")
            see(reader, "esb sources run overdue")
            block_until(lambda: box.envelopes)

    async with smtp_server() as box:
        await asyncio.to_thread(export_twice, REPORT.replace("mail.example.org:587", f"127.0.0.1:{box.port}"))
    assert [box.mail(0)["Subject"], len(box.envelopes)] == ["2 overdue invoices", 1]
    assert box.mail().get_body().get_content().strip() == "They add up to 120.50."
    assert next(box.mail().iter_attachments()).get_content().split() == ["no,amount", "R1,100.5", "R2,20"]


@pytest.mark.slow
async def test_the_alert_tells_of_a_source_that_is_down(tmp_path: Path) -> None:
    route = '[route.orders]\nfrom = { sql = "sqlite:///gone.db", table = "orders", growing = "id" }\nto = ["out"]\n'
    alert = ALERT.replace('for = "5m"', 'every = "1s"\nfor = "1s"').replace(', "chat"]', "]")
    alert = re.sub(r"\[notify.chat]\n.*", "", alert)

    def wait_for_mail(text: str) -> None:
        with running(tmp_path, f'esb = 2\n[defaults]\nowner = "it"\n{route}{folders("out")}{text}'):
            block_until(lambda: box.envelopes)

    async with smtp_server() as box:
        await asyncio.to_thread(wait_for_mail, alert.replace("mail.example.org:587", f"127.0.0.1:{box.port}"))
    assert "orders" in box.mail()["Subject"]


@pytest.mark.slow
def test_a_row_is_updated_with_the_response_of_the_api(tmp_path: Path) -> None:
    database = sqlite_file(tmp_path / "shop.db")
    database.run("CREATE TABLE orders (id INTEGER PRIMARY KEY, zip TEXT, status TEXT, tracking TEXT)")
    database.run("INSERT INTO orders VALUES (1, '01067', 'new', NULL), (2, '10115', 'draft', NULL)")
    with Neighbour().there() as carrier:
        carrier.answer = lambda path, body: (200, b'{"number": "T1"}')
        text = SHIPMENTS.replace("https://carrier.example.org", f"http://127.0.0.1:{carrier.port}")
        with running(tmp_path, text):
            block_until(lambda: database.run("SELECT status, tracking FROM orders")[0] == "sent|T1")
    assert carrier.bodies == [("/shipments", b'{"zip":"01067"}')]


@pytest.mark.slow
def test_all_pages_of_an_api_become_one_list(tmp_path: Path) -> None:
    (step,) = (row[0] for row in list_rows("Steps") if "next" in row[0])
    pages = {"/a": b'{"data": [1], "next": "/b"}', "/b": b'{"data": [2]}'}
    (tmp_path / "in").mkdir()
    (tmp_path / "in" / "start.json").write_text("{}")
    with Neighbour().there() as shop:
        shop.answer = lambda path, body: (200, pages[path])
        target = f'[target.shop]\nhttp = "GET http://127.0.0.1:{shop.port}/a"\n'
        route = with_steps('{ read = "json" }', step, WRITE)
        with running(tmp_path, f'esb = 2\n[defaults]\nowner = "it"\n{route}{target}') as reader:
            see(reader, "cat out/*", '{"all":[1,2]}')
