"""`esb explain --output` and `--watch`: the result for one target, again at each save."""

import json
import os
import signal
from pathlib import Path

import pytest
from click.testing import CliRunner
from support import forked
from support.bus_process import ESB
from support.waiting import block_until

from esb.cli import esb
from esb.message.bodies.comparison import DocumentFormat
from esb.message.bodies.readable import readable_document

CONFIG = """
esb = 2
[bus]
hide = ["iban"]
[defaults]
owner = "tests@example.org"
[lookup.units]
csv = "units.csv"
key = "code"
value = "unit"
[map.order]
lines = { each = 'body.lines', map = "line" }
[map.line]
unit = 'lookup("units", item.unit)'
parts = { each = 'item.parts', map = "part" }
[map.part]
count = 'int(item.n)'
[target.erp]
memory = "erp"
do = [{ write = "json" }]
[target.xml]
memory = "xml"
do = [{ write = "xml", root = "Order" }]
[target.csv]
memory = "csv"
do = [{ set = { body = 'body.lines.map(l, {"unit": l.unit})' } }, { write = "csv", encoding = "windows-1252" }]
[target.other]
memory = "other"
[route.orders]
from = { memory = "orders" }
do = [{ read = "json" }, { map = "order" }]
to = ["erp", "xml", "csv"]
[route.many]
from = { memory = "many" }
do = [{ read = "json" }, { split = "body.orders" }, { map = "order" }]
to = ["erp"]
[route.others]
from = { memory = "others" }
to = ["other"]
"""
GOOD = {"lines": [{"unit": "PCE", "parts": [{"n": "1"}]}]}
BAD = {"lines": [*GOOD["lines"], {"unit": "PCE", "iban": "DE0212", "parts": [{"n": "1"}, {"n": "2"}, {"n": "x"}]}]}
RESULT = {"lines": [{"unit": "Stück", "parts": [{"count": 1}]}]}


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    (tmp_path / "routes.toml").write_text(CONFIG)
    (tmp_path / "lookups").mkdir()
    (tmp_path / "lookups" / "units.csv").write_text("code,unit\nPCE,Stück\n")
    monkeypatch.chdir(tmp_path)
    return tmp_path


def explain(route, body, *options):
    return CliRunner().invoke(esb, ["explain", route, "-", *options], input=json.dumps(body), catch_exceptions=False)


@pytest.mark.slow
def test_json_and_xml_are_indented_and_other_formats_keep_their_bytes(folder):
    found = explain("orders", GOOD, "--output", "erp")
    assert (found.exit_code, found.stderr) == (0, "")
    assert found.stdout == json.dumps(RESULT, indent=2, ensure_ascii=False) + "\n"
    assert explain("orders", GOOD, "--output", "xml").stdout.startswith("<Order>\n  <lines>\n    <unit>Stück</unit>\n")
    assert explain("orders", GOOD, "--output", "csv").stdout_bytes == "unit\r\nStück\r\n".encode("cp1252")
    (exact,) = json.loads(explain("orders", GOOD, "--output", "erp", "--json").stdout)
    assert exact["text"] == json.dumps(RESULT, separators=(",", ":"), ensure_ascii=False)


@pytest.mark.slow
def test_an_error_names_its_items_without_hidden_values(folder):
    found = explain("orders", BAD, "--output", "erp")
    assert (found.exit_code, found.stdout) == (1, "")
    reason, line, part = found.stderr.splitlines()
    assert reason.startswith("quarantined: map.part.count: ")
    assert line.startswith('  in item 2 of body.lines: {"unit": "PCE", "iban": "***"')
    assert part == '  in item 3 of item.parts: {"n": "x"}'
    whole = explain("orders", BAD).stdout
    assert 'item 3 of item.parts: {"n": "x"}' in whole
    assert "DE0212" not in whole


@pytest.mark.slow
def test_each_part_of_a_split_has_its_result_or_its_error(folder):
    found = explain("many", {"orders": [GOOD, BAD, GOOD]}, "--output", "erp")
    assert found.exit_code == 1, found.stderr
    assert found.stdout.count("Stück") == 2
    assert "row 2 is quarantined: map.part.count" in found.stderr
    assert 'in item 3 of item.parts: {"n": "x"}' in found.stderr


def test_a_target_that_gets_nothing_and_wrong_options_have_their_exit_codes(folder):
    found = explain("orders", GOOD, "--output", "other")
    assert (found.exit_code, found.stderr) == (1, "other gets nothing: the message goes to csv, erp, xml\n")
    for options in (["--output", "erb"], ["--output", "erp", "--steps"], ["--watch"]):
        assert explain("orders", GOOD, *options).exit_code == 2


def test_the_step_of_a_map_shows_its_result(folder):
    shown = explain("orders", GOOD, "--steps").stdout.partition("after map: changed\n")[2].partition("after ")[0]
    assert json.loads(shown.replace("   > ", "")) == RESULT


def test_a_step_that_changes_a_document_shows_its_difference(folder):
    (folder / "routes.toml").write_text(CONFIG.replace('"order" }]', '"order" }, { set = { "body.id" = "7" } }]'))
    assert '   +   "id": 7\n' in explain("orders", GOOD, "--steps").stdout


def test_a_terminal_gets_any_format_as_lines_of_text():
    assert readable_document(b"MSH|1\rPID|\xfc\r", DocumentFormat(encoding="cp1252")) == "MSH|1\nPID|ü"
    assert readable_document(b"<a><b>x <i>y</i><i>z</i></b></a>", DocumentFormat("xml")) == (
        "<a>\n  <b>x <i>y</i><i>z</i></b>\n</a>"
    )


@pytest.mark.slow
def test_watch_follows_each_save_and_survives_a_broken_one(folder):
    sample, log = folder / "order.json", folder / "log"
    sample.write_text(json.dumps(GOOD))
    with log.open("wb") as file:
        process = forked.start(
            [*ESB, "explain", "orders", "order.json", "--output", "erp", "--watch"], folder, os.environ, file
        )

    def shows(text):
        block_until(lambda: text in "".join(log.read_text().split("Ctrl+C ends this")[-2:-1]))

    try:
        shows("Stück")
        (folder / "lookups" / "units.csv").write_text("code,unit\nPCE,piece\n")
        shows("piece")
        (folder / "routes.toml").write_text(CONFIG + "[broken")
        shows("routes.toml:")
        (folder / "routes.toml").write_text(CONFIG.replace("count =", "number ="))
        shows('"number": 1')
        sample.unlink()
        shows("order.json")
        sample.write_text(json.dumps(BAD))
        shows("item 3 of item.parts")
    finally:
        os.kill(process.pid, signal.SIGINT)
    assert process.wait(30) == 0
