"""The examples of "routes.toml on one page" and of the README have no warning, and do what their pages say."""

from __future__ import annotations

import asyncio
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
from support.servers.rabbit import Rabbit
from support.small_configs import registry
from support.waiting import block_until

from esb.cli.docs import find_text
from esb.config.loader import load_with_problems

PAGE = ROOT / "docs" / "getting-started" / "routes.md"
TOP, SECRETS, ROUTE, CASES, MAPS, CODES, TABLE, LOGINS, ALERT, PRICES, ORDERS, LOOKUP = (
    block.text for block in blocks(PAGE) if block.kind == "toml"
)
(COUNTRIES,) = (block for block in blocks(PAGE) if block.file)
README = next(block.text for block in blocks(ROOT / "README.md") if block.kind == "toml")
FRAME = TOP + SECRETS + "".join(f'{name} = "env:{name.upper()}_PASSWORD"\n' for name in ("mq", "sftp", "api"))
FOLDER = '[route.a]\nfrom = { file = "in" }\n'
READ_XML = '{ read = "xml", arrays = ["Order.Line[*]"] }'
WRITE = '{ write = "json" }'


def list_rows(heading: str) -> list[list[str]]:
    """The code in the second column of the table of a section, row by row."""
    section = PAGE.read_text().split(f"\n## {heading}\n")[1].split("\n## ")[0]
    return [re.findall(r"`(.*?)`", cell) for cell in re.findall(r"^\|.*? \| (`.*) \|$", section, re.MULTILINE)]


def folders(*names: str) -> str:
    return "".join(f'[target.{name}]\nfile = "{name}"\n' for name in names)


def with_steps(*steps: str) -> str:
    return f'{FOLDER}do = [{", ".join(steps)}]\nto = ["out"]\n{folders("out")}'


def list_fragments() -> Iterator[str]:
    """Each block and each row of a table, with what the page leaves out around it."""
    (json, plain_csv, csv, appended, excel, xml), (rows, lines, keep, change, check, mapped, enrich) = (
        list_rows("Formats"),
        list_rows("Steps"),
    )
    insert, upsert, with_lines, query, *others = ("\n".join(row) + "\n" for row in list_rows("Targets"))
    yield ROUTE + ALERT
    yield f'{FOLDER}do = [{{ read = "json" }}]\n{CASES}{folders("review", "erp")}'
    yield f"{FOLDER}do = [{READ_XML}]\n{TABLE}{folders('erp', 'export')}"
    for (source,) in list_rows("Sources"):
        yield f'[route.a]\nfrom = {source}\nto = ["out"]\n{folders("out")}'
    yield with_steps(*json)
    yield with_steps(*plain_csv)
    yield with_steps(*csv, *rows, *appended) + 'name = "all.csv"\nappend = true\n'
    yield with_steps(*excel, *rows, WRITE)
    yield f'{LOGINS}[route.a]\nfrom = {{ http = "POST /a", auth = "partners" }}\nto = ["crm", "shop"]\n' + "".join(
        f'[target.{name}]\n{others[0]}auth = "{name}"\n' for name in ("crm", "shop")
    )
    yield with_steps(json[0], *check, *keep, *change, WRITE)
    (lookup,) = re.findall(r"`(lookup\(.*?)`", PAGE.read_text())
    yield with_steps(json[0], *mapped, WRITE) + f"{CODES}[map.order]\nname = '{lookup}'\n"
    yield with_steps(*xml, *lines, WRITE)
    yield with_steps(*xml, *mapped, WRITE) + MAPS
    yield with_steps(json[0], *enrich, WRITE) + f"[target.stock]\n{query}"
    for target in (insert, upsert, with_lines, *others):
        yield f'{FOLDER}do = [{", ".join(json)}]\nto = ["out"]\n[target.out]\n{target}'
    for outcome in re.findall(r'`("(?:park|reply \d+)"|\{ (?:drop|quarantine) = .*?\})`', PAGE.read_text()):
        yield LOOKUP.partition('.org"\n')[2].replace('"reply 404"', outcome)


@pytest.mark.parametrize("text", [README, PRICES, ORDERS, LOOKUP, *(FRAME + text for text in list_fragments())])
def test_an_example_has_no_error_and_no_warning(text: str, tmp_path: Path) -> None:
    (tmp_path / "routes.toml").write_text(text)
    (tmp_path / "lookups").mkdir()
    if "order@1" in text:
        (tmp_path / "contracts").mkdir()
        (tmp_path / "contracts" / "order@1.json").write_text('{"type": "object"}')
    (tmp_path / COUNTRIES.file).write_text(COUNTRIES.text)
    (tmp_path / "lookups" / "products.csv").write_text("sku,name\nA1,Door\n")
    _, problems = load_with_problems(tmp_path / "routes.toml", registry(), {})
    assert [str(problem) for problem in problems] == []


def test_the_page_is_the_topic_routes() -> None:
    assert (find_text("routes") or "").startswith("# routes.toml on one page")


def see(reader: Reader, line: str, *shown: str) -> None:
    reader.does(Command(line, 0, shown, PAGE.name))


@contextmanager
def running(folder: Path, text: str) -> Iterator[Reader]:
    (folder / "routes.toml").write_text(text)
    with reading(folder, env={"MQ_PASSWORD": "guest"}) as reader:
        reader.follow(COUNTRIES)
        see(reader, "esb run &")
        yield reader


@contextmanager
def routing(folder: Path, text: str, broker: Rabbit, *orders: str) -> Iterator[tuple[Reader, Neighbour]]:
    """A bus with these orders in its queue, and the API behind its target `erp`."""
    asyncio.run(publish(broker, "orders", *(aio_pika.Message(order.encode()) for order in orders)))
    text = text.replace("mq.example.org", f"127.0.0.1:{broker.port}").replace('user = "esb"', 'user = "guest"')
    try:
        with (
            Neighbour().there() as erp,
            running(folder, text.replace("https://erp.example.org", f"http://127.0.0.1:{erp.port}")) as reader,
        ):
            yield reader, erp
    finally:
        broker.delete_queues()


@pytest.mark.rabbitmq
def test_the_readme_sends_german_orders_as_json_and_the_others_as_csv(tmp_path: Path, broker: Rabbit) -> None:
    order = "<Order><Id>{0}-1</Id><Country>{0}</Country><Total>12.50</Total></Order>"
    with routing(tmp_path, README, broker, *map(order.format, ("DE", "FR", "IT"))) as (reader, erp):
        see(reader, "cat out/export.csv", "id,country,total", "FR-1,FR,12.50", "IT-1,IT,12.50")
        block_until(lambda: erp.bodies)
        assert erp.bodies == [("/orders", b'{"id":"DE-1","country":"DE","total":12.50}')]


@pytest.mark.rabbitmq
def test_the_daily_file_has_the_orders_that_the_table_drops_or_parks(tmp_path: Path, broker: Rabbit) -> None:
    order = '<Order id="1"><Country>{}</Country><Line><Qty>2</Qty><Price>1.50</Price></Line></Order>'
    countries = ("DE", "CH", "XX", "FR")
    asyncio.run(publish(broker, "export"))
    with routing(tmp_path, ORDERS, broker, *map(order.format, countries)) as (reader, erp):
        see(reader, "cat out/orders*.csv", "id,country,total", *(f"1,{country},3.00" for country in countries))
        see(reader, "esb held", "parked 1 orders ...")
        block_until(lambda: len(erp.bodies) == 2 and asyncio.run(waiting(broker, "export")) == 1)


@pytest.mark.slow
def test_the_price_list_is_loaded_without_its_invalid_row(tmp_path: Path) -> None:
    database = sqlite_file(tmp_path / "erp.db")
    database.run("CREATE TABLE prices (sku TEXT UNIQUE, name TEXT, price NUMERIC)")
    (tmp_path / "in").mkdir()
    (tmp_path / "in" / "list.csv").write_text("Article no.;Name;Price\nA1;Tür;1.250,50\nB2;Tor;n/a\n", "cp1252")
    text = re.sub(r"sql = .*\npassword = .*", 'sql = "sqlite:///erp.db"', PRICES.replace(SECRETS.split("  ")[0], ""))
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
