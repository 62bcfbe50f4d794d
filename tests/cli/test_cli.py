"""The command line: exit codes, JSON, columns, and that nothing a sender wrote steers a terminal."""

import json
import logging
import os
import pty
import re
import subprocess
import sys
import termios
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import click
import pytest
from click.testing import CliRunner, Result
from support import forked

from esb.cli import COMMANDS, esb
from esb.cli.command_groups import COMMAND_HINTS
from esb.cli.logging_setup import JsonFormatter, TextFormatter
from esb.redaction import printable

SECRETS = """
[secrets]
there = "env:CLI_THERE"
gone = "env:CLI_GONE"
"""


def call(*words: str, text: str | None = None) -> Result:
    return CliRunner().invoke(esb, list(words), input=text, prog_name="esb")


@pytest.fixture
def shop(tmp_path: Path) -> str:
    """The configuration of a fresh starter project."""
    assert call("init", str(tmp_path / "shop")).exit_code == 0
    return str(tmp_path / "shop" / "routes.toml")


def every_command() -> list[tuple[str, click.Command]]:
    """All commands and the commands under them."""
    context = click.Context(esb)
    found: list[tuple[str, click.Command]] = []
    for name in COMMANDS:
        command = esb.get_command(context, name)
        assert command is not None
        found.append((name, command))
        if isinstance(command, click.Group):
            found += [(f"{name} {verb}", under) for verb, under in command.commands.items()]
    return found


@pytest.mark.parametrize(("name", "command"), every_command(), ids=[name for name, _ in every_command()])
def test_every_command_says_what_it_does_and_shows_an_example(name: str, command: click.Command) -> None:
    assert command.help
    assert (command.epilog or "").startswith(f"Example: esb {name.split()[0]}")


def test_every_command_is_in_the_list() -> None:
    output = call("help", "all").output
    assert all(entry.about for entry in COMMANDS.values())
    assert all(f"  {name} " in output for name in COMMANDS)


def test_a_misspelt_command_exits_with_2_and_names_the_right_one() -> None:
    output = call("chekc")
    assert output.exit_code == 2
    assert 'did you mean "check"?' in output.output


@pytest.mark.parametrize("name", ["erp", "target.erp", "route.erp"])
def test_pause_needs_the_kind_before_the_name(name: str) -> None:
    output = call("pause", name, "--reason", "maintenance")
    assert output.exit_code == 2
    assert "esb pause target erp, or esb pause route erp" in output.output


def test_a_command_name_of_other_tools_leads_to_its_equivalent_and_not_to_a_similar_name() -> None:
    assert 'no command "restart". Hint: systemctl restart esb. Without systemd, SIGTERM stops' in call("restart").output
    assert "esb waiting now TARGET" in call("retry").output
    assert all(name in COMMANDS for output in COMMAND_HINTS.values() for name in re.findall(r"\besb (\w+)", output))


@pytest.mark.slow
def test_the_list_of_commands_is_shown_without_loading_what_a_bus_needs() -> None:
    heavy = "'aiohttp', 'lxml', 'uvloop', 'rich', 'jinja2', 'sqlite3'"
    look = f"import sys, esb.cli; print([name for name in ({heavy}) if name in sys.modules])"
    output = subprocess.run([sys.executable, "-c", look], capture_output=True, text=True, check=True)
    assert output.stdout.strip() == "[]"


@pytest.mark.slow
def test_the_commands_for_messages_and_held_items_do_not_load_the_engine() -> None:
    look = """
import sys
from esb.plugin.lazy_imports import import_lazily
import_lazily()  # as `main` does
import esb.cli.monitoring.messages, esb.cli.repair.dead_letters
print('esb.engine.bus' in sys.modules)
"""
    output = subprocess.run([sys.executable, "-c", look], capture_output=True, text=True, check=True)
    assert output.stdout.strip() == "False"


@pytest.mark.slow
def test_a_new_project_is_valid_and_passes_its_own_test(shop: str) -> None:
    assert call("check", "-f", shop).exit_code == 0
    output = call("test", "-f", shop)
    assert output.exit_code == 0
    assert "1 passed, 0 failed" in output.output


def test_init_writes_into_no_folder_that_holds_something(tmp_path: Path) -> None:
    (tmp_path / "mine").write_text("mine")
    assert call("init", str(tmp_path)).exit_code == 2
    assert (tmp_path / "mine").read_text() == "mine"


def test_an_invalid_configuration_exits_with_2_and_has_every_error_at_its_place(shop: str) -> None:
    config = Path(shop)
    config.write_text(config.read_text().replace("read =", "raed =").replace('to = ["out"]', 'to = ["owt"]'))
    output = call("check", "-f", shop, "--json")
    assert output.exit_code == 2
    problems = json.loads(output.stdout)
    assert len(problems) >= 2
    assert {"file", "line", "column", "code", "message", "hint"} <= problems[0].keys()
    assert call("run", "-f", shop).exit_code == 2


@pytest.mark.parametrize("workers", ["1", "2"])
@pytest.mark.slow
def test_a_folder_too_deep_for_the_sockets_exits_with_3_and_says_so(tmp_path: Path, workers: str) -> None:
    deep = tmp_path / ("d" * (100 - len(str(tmp_path))))
    assert call("init", str(deep)).exit_code == 0
    words = [*forked.esb(), "run", "--workers", workers, "-f", str(deep / "routes.toml")]
    output = subprocess.run(words, capture_output=True, text=True, check=False, timeout=60)
    assert output.returncode == 3
    assert output.stderr.startswith("S585 ")


def test_a_code_is_explained_and_an_unknown_one_exits_with_2() -> None:
    assert "E181" in call("check", "--explain", "e181").output
    assert call("check", "--explain", "E999").exit_code == 2


def test_a_missing_bus_exits_with_3(shop: str) -> None:
    for words in (["status"], ["account"], ["pause", "target", "out", "--reason", "x"], ["probe", "out"]):
        assert call(*words, "-f", shop).exit_code == 3, words


def test_a_discard_without_a_reason_exits_with_2(shop: str) -> None:
    output = call("held", "discard", "some-id", "-f", shop)
    assert output.exit_code == 2
    assert "--reason" in output.output


def test_a_key_name_that_the_keys_file_cannot_hold_exits_with_2(shop: str) -> None:
    Path(shop).write_text(Path(shop).read_text() + '\n[auth.partners]\napi-key = "file:partners.keys"\n')
    output = call("key", "new", "partners", "Smith, Jones", "-f", shop)
    assert (output.exit_code, isinstance(output.exception, SystemExit)) == (2, True)
    assert "E181" in output.output
    assert call("key", "new", "partners", "acme", "--expires", "soon", "-f", shop).exit_code == 2
    over = call("key", "new", "partners", "acme", "--expires", "2020-01-01", "-f", shop)
    assert over.exit_code == 2
    assert "is in the past: the key would be invalid" in over.output


def test_a_key_ends_with_its_last_day_or_at_a_time(shop: str) -> None:
    Path(shop).write_text(Path(shop).read_text() + '\n[auth.partners]\napi-key = "file:partners.keys"\n')
    tomorrow = datetime.now(UTC) + timedelta(days=1)
    for ends in (f"{datetime.now(UTC):%Y-%m-%d}", f"{tomorrow:%Y-%m-%dT%H:%M}"):
        output = call("key", "new", "partners", "acme", "--expires", ends, "-f", shop)
        assert (output.exit_code, output.exception) == (0, None)


def test_an_expression_prints_json_with_money_exact() -> None:
    output = call("eval", "decimal(body.total) * 3", "--input", "-", text='{"total": "1.10"}')
    assert (output.exit_code, output.stdout) == (0, "3.30\n")


def test_an_expression_that_reads_a_field_of_an_empty_input_names_the_cause() -> None:
    output = call("eval", "body.id", "--input", "-", text="")
    assert (output.exit_code, "the input is empty" in output.output) == (1, True)
    assert call("eval", "size(body)", "--input", "-", text="").stdout == "0\n"


def test_an_invalid_expression_exits_with_2_and_its_failure_on_a_message_with_1() -> None:
    assert call("eval", "body.").exit_code == 2
    assert call("eval", "body.none", "--input", "-", text="{}").exit_code == 1


def test_eval_takes_the_format_that_the_ending_of_the_file_names(tmp_path: Path) -> None:
    (tmp_path / "adt.hl7").write_text("MSH|^~\\&|ADM\r")
    assert call("eval", "body.MSH.3", "--input", str(tmp_path / "adt.hl7")).stdout == '"ADM"\n'


def test_a_trace_gives_the_value_of_a_leaf() -> None:
    output = call("eval", "body.n > 3 || body.n < 1", "--trace", "--input", "-", text='{"n": 5}')
    assert output.exit_code == 0
    assert "body.n > 3" in json.dumps(json.loads(output.stdout))


def test_a_file_is_converted_from_csv_to_json_and_bad_data_exits_with_1() -> None:
    output = call("convert", "--from", "csv", "--to", "json", "--from-opt", "delimiter=;", "-", text="a;b\n1;x\n")
    assert output.exit_code == 0
    assert '"a":"1"' in output.stdout.replace(" ", "")
    assert call("convert", "--from", "json", "--to", "xml", "-", text='{"a": 1, "a": 2}').exit_code == 1


def test_explain_reports_the_case_its_leaves_the_retries_and_the_once_key(shop: str) -> None:
    output = call("explain", "orders", "--input", str(Path(shop).with_name("sample.xml")), "-f", shop)
    assert output.exit_code == 0
    for word in ("closed: false", "body.Order.Customer", "otherwise: otherwise", "retry after", "once: 4711"):
        assert word in output.output
    assert call("explain", "ordres", "--input", "-", "-f", shop, text="x").exit_code == 2


@pytest.mark.slow
def test_explain_plans_every_part_of_a_split_and_shows_the_first(shop: str) -> None:
    Path(shop).write_text(
        Path(shop).read_text()
        + """
[route.rows]
from = { file = "rows", match = "*.csv" }
do = [{ read = "csv" }, { split = "rows" }, { set = { "body.n" = 'int(body.n)' } }, { write = "json" }]
to = ["plain"]
[target.plain]
file = "plain"
name = "{message.id}"
"""
    )
    output = call("explain", "rows", "--input", "-", "-f", shop, text="n\n1\nnope\n3\n4,5\n")
    assert output.exit_code == 0, output.output
    assert output.output.count("step     set: done") == 1
    assert "2 rows, the first is line 2: to plain" in output.output
    assert "the first is line 3: held" in output.output
    assert "line 5 has 2 cells" in output.output
    assert "=> split 4 rows" in output.output
    many = call("explain", "rows", "--input", "-", "-f", shop, text="n\n" + "1\n" * 10_001)
    assert "=> split the first 10000 rows" in many.output


def test_a_condition_that_is_certainly_no_condition_is_found_by_check(shop: str) -> None:
    for slip in ("'\"x\"'", "'1 + 2'", "'size(body.Order)'"):
        text = Path(shop).read_text()
        Path(shop).write_text(
            text + f"[route.x]\nfrom = {{ memory = 'x' }}\ncases = [{{ when = {slip}, to = ['out'] }}]\n"
        )
        output = call("check", "-f", shop)
        assert (output.exit_code, "E224" in output.output) == (2, True), output.output
        Path(shop).write_text(text)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("slip", "code"), [("'EUR'", "E221"), ("'bodi.Order'", "E221"), ("'body.x +'", "E220"), ("'(body.x'", "E220")]
)
def test_a_faulty_expression_in_a_map_is_reported_once_and_at_its_place(shop: str, slip: str, code: str) -> None:
    text = Path(shop).read_text().replace("do = [", 'do = [{ read = "json" }, { map = "slipped" }, ', 1)
    Path(shop).write_text(f"{text}\n[map.slipped]\ncurrency = {slip}\n")
    reported = call("check", "-f", shop, "--json")
    assert reported.exit_code == 2, reported.output
    (problem,) = [item for item in json.loads(reported.stdout) if "slipped" in item["message"]]
    assert (problem["code"], problem["line"]) == (code, len(Path(shop).read_text().splitlines()))


@pytest.mark.slow
def test_a_plugin_file_with_a_mistake_is_reported_in_one_line(tmp_path: Path) -> None:
    for name, text in (("slip", "def x(:\n"), ("gone", "import nothing_of_that_name\n")):
        path = tmp_path / f"{name}.py"
        path.write_text(text)
        path.chmod(0o644)
        output = call("plugin", "check", str(path))
        assert (output.exit_code, output.output.count("E132"), len(output.output.splitlines()) < 4) == (1, 1, True)


def test_explain_names_the_code_of_what_went_wrong(shop: str) -> None:
    output = call("explain", "orders", "--input", "-", "-f", shop, text="<Order")
    assert output.exit_code == 1
    assert "step     read: M210 not XML" in output.output
    assert "=> refused M210 422" in output.output


def test_explain_shows_the_case_that_failed_and_those_asked_before_it(shop: str) -> None:
    cases = """cases = [
      { name = "closed", when = 'body.Order.Customer == "closed"', drop = "closed" },
      { name = "big", when = 'body.Order.Total > 100', to = ["out"] },
      { name = "rest", otherwise = true, to = ["out"] },
    ]"""
    Path(shop).write_text(Path(shop).read_text().partition("cases = ")[0] + cases)
    order = '<Order id="1"><Customer>A</Customer><Total>much</Total></Order>'
    output = call("explain", "orders", "--input", "-", "-f", shop, text=order).output.splitlines()
    wrong = '"much" is not a number'
    assert output[-6:] == [
        "    case     closed: false",
        '      x because  body.Order.Customer == "closed" is false (body.Order.Customer is "A")',
        f"  x case     big: {wrong}",
        f'      x because  body.Order.Total > 100 gives: {wrong} (body.Order.Total is "much")',
        "    once: 1",
        f"=> quarantined M259 body.Order.Total: {wrong}",
    ]


def test_explain_shows_the_text_of_an_element_and_names_a_missing_field_once(shop: str) -> None:
    cases = """cases = [
      { name = "rush", when = 'body.Order.Rush == "yes"', to = ["out"] },
      { name = "big", when = 'body.Order.Total > 100', to = ["out"] },
      { name = "rest", otherwise = true, to = ["out"] },
    ]"""
    Path(shop).write_text(Path(shop).read_text().partition("cases = ")[0] + cases)
    order = '<Order id="1"><Total currencyID="EUR">1000.50</Total></Order>'
    output = call("explain", "orders", "--input", "-", "-f", shop, text=order).output
    assert "is false (body.Order.Rush is missing)" in output
    assert 'is true (body.Order.Total is "1000.50")' in output


def test_a_plugin_whose_hook_fails_is_named(shop: str) -> None:
    plugin = "from esb import Component, hook\n\n\n@hook\ndef esb_steps():\n    return [Component(kind='step')]\n"
    path = Path(shop).parent / "adapters" / "stamp.py"
    path.write_text(plugin)
    path.chmod(0o644)
    output = call("check", "-f", shop)
    assert output.exit_code == 2
    assert "E135 stamp: its esb_steps failed: TypeError: Missing required argument" in output.output
    assert "(line 6). Hint: fix this line" in output.output


def test_a_missing_secret_exits_with_2_and_its_code(shop: str) -> None:
    config = Path(shop)
    admin = 'admin = "127.0.0.1:9"\nadmin_key = "secret:gone"\n'
    config.write_text(config.read_text().replace('admin = "local"', admin) + SECRETS)
    output = call("status", "-f", shop)
    assert output.exit_code == 2
    assert 'E180 secret "gone"' in output.output


def test_secrets_are_listed_without_their_values(shop: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("CLI_THERE", "hunter2-hunter2")
    Path(shop).write_text(Path(shop).read_text() + SECRETS)
    listed, checked = call("secrets", "list", "-f", shop), call("secrets", "check", "-f", shop)
    assert (listed.exit_code, checked.exit_code) == (0, 1)
    assert "there\tenv:CLI_THERE\tthere" in listed.output
    assert "hunter2" not in listed.output + checked.output


def test_control_letters_are_made_visible() -> None:
    assert printable("a\x1b[31m\r\nb\u202e") == "a\\x1b[31m\\r\\nb\\u202e"


@pytest.mark.parametrize("form", [TextFormatter(), JsonFormatter()])
def test_nothing_a_sender_wrote_breaks_a_log_line(form: logging.Formatter) -> None:
    record = logging.LogRecord("esb", logging.INFO, "", 0, "said %s", ("a\r\nFAKE\x1b[31m",), None)
    line = form.format(record)
    assert "\n" not in line
    assert "\x1b" not in line


def test_the_text_of_an_error_cannot_control_a_terminal() -> None:
    try:
        raise ValueError("bad \x1b[2J body\rFAKE")
    except ValueError:
        record = logging.LogRecord("esb", logging.ERROR, "", 0, "failed", (), sys.exc_info())
    line = TextFormatter().format(record)
    assert "\x1b" not in line
    assert "\r" not in line


def test_check_reports_missing_contracts_beside_other_errors(shop: str) -> None:
    config = Path(shop)
    config.write_text(
        config.read_text()
        + '\n[route.more]\nfrom = { memory = "more" }\ndo = [{ read = "json" }, { check = "no.json" }]\n'
        'to = ["nobody"]\n'
    )
    output = call("check", "-f", shop)
    assert output.exit_code == 2
    assert "E206" in output.output and "no.json" in output.output, output.output


@pytest.mark.slow
def test_the_file_argument_follows_the_route_as_in_send(shop: str) -> None:
    sample = str(Path(shop).parent / "sample.xml")
    output = call("explain", "-f", shop, "orders", sample)
    assert (output.exit_code, output.output.splitlines()[-1]) == (0, "=> goes to out")
    assert call("explain", "-f", shop, "orders", "--input", sample).output == output.output
    alone = call("explain", "-f", shop, "orders")
    assert (alone.exit_code, alone.output) == (
        2,
        "orders is a route, but the message is missing. Name its file: esb explain orders FILE\n",
    )
    assert call("check", shop).exit_code == 0
    assert call("eval", "body.Order.Total", "--input", sample).output == '"120.50"\n'


def shown_in(room: int, rows: list[list[Any]], heads: list[str]) -> list[str]:
    """The lines of a table in a terminal that is so wide."""
    code = f"from esb.cli.output import print_table; print_table({rows!r}, {heads!r})"
    master, slave = pty.openpty()
    termios.tcsetwinsize(slave, (24, room))
    subprocess.run([sys.executable, "-c", code], stdout=slave, check=True)
    os.close(slave)
    output = os.read(master, 9999).decode()
    os.close(master)
    return output.split("\r\n")[:-1]


@pytest.mark.parametrize(
    ("room", "expected"),
    [
        (0, ["count  reason        id", "2      answered 422  A-1", "1      late"]),
        (24, ["count  reason        id", "2      answered 422  A-1", "1      late"]),
        (23, ["count  reason", "2      answered 422", "    id: A-1", "1      late"]),
        (12, ["count", "2", "    reason: answered 422", "    id: A-1", "1", "    reason: late"]),
    ],
)
@pytest.mark.slow
def test_a_cell_too_wide_for_the_terminal_is_printed_below_its_row(room: int, expected: list[str]) -> None:
    rows = [[2, "answered 422", "A-1"], [1, "late", None]]
    assert shown_in(room, rows, ["count", "reason", "id"]) == expected


@pytest.mark.slow
def test_short_cells_below_a_row_share_a_line() -> None:
    assert shown_in(24, [["a" * 24, "done", "7"]], ["id", "state", "size"])[1:] == [
        "a" * 24,
        "    state: done  size: 7",
    ]
