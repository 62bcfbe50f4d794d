"""A `[[test]]` sees the request that a target builds, and reads an answer as the target does."""

from pathlib import Path

import pytest
from support.built_requests import CONFIG, ELEMENT, FILES, ORDER

from esb.config.loader import load
from esb.plugin.registry import load_plugins
from esb.testing.config_tests import Result, run_tests
from esb.testing.harness import write_config

pytestmark = pytest.mark.slow

PLACED = '<Placed xmlns="urn:orders"><No>7</No></Placed>'
FAULT = "<soap:Fault><faultcode>soap:Client</faultcode><faultstring>no such zip</faultstring></soap:Fault>"
ENVELOPE = (
    '<soap:Envelope xmlns:soap="http://schemas.xmlsoap.org/soap/envelope/"><soap:Body>%s</soap:Body></soap:Envelope>'
)
ASKING = (
    CONFIG
    + """
[target.api]
http = "POST http://127.0.0.1:9/"
ok = "reply.fine"
[route.asks]
from = { memory = "asks" }
do = [
  { read = "json" },
  { ask = "erp", with = { PlaceOrder = "body.id" }, into = "local.a" },
  { set = { "body.no" = "local.a.Placed.No" } },
]
to = ["api"]
"""
)


async def run(folder: Path, route: str, lines: str, config: str = ASKING) -> Result:
    body = ELEMENT if route == "orders" else ORDER
    text = f"{config}[[test]]\nname = 't'\nroute = '{route}'\ngiven.text = '{body}'\n{lines}\n"
    registry = load_plugins()
    [result] = await run_tests(load(write_config(folder, text, FILES), registry), registry)
    return result


@pytest.mark.parametrize(
    ("route", "expect", "failure"),
    [
        ("mails", 'bodies.mail.id = "4711"', ""),
        ("mails", 'bodies.mail.subject = "Order 4711"', ""),
        ("mails", 'bodies.mail.subject = "Order 1"', "Order 4711"),
        ("mails", 'bodies.mail = "Deer Vega, your code is Cx9."', ""),
        ("mails", """holds.mail = 'body.text.startsWith("Deer Vega")'""", ""),
        ("mails", """holds.mail = 'string(body).contains("Deer Vega")'""", ""),
        ("mails", """holds.mail = 'body.text == "Hi"'""", "Deer Vega"),
        ("mails", "holds.mail = '!has(body.name)'", "is not true"),
        ("mails", "holds.mail = '!has(body.name) || int(body.name) > 0'", "body.name"),
        ("mails", "holds.mail = '!has(body.name) && has(body.subject)'", "body.name"),
        ("orders", 'bodies.erp.PlaceOrder = "A-1"', ""),
        ("orders", 'bodies.erp.Envelope.Header.Tenant = "north"', ""),
        ("orders", """holds.erp = 'body.Envelope.Header.Tenant == "south"'""", "north"),
    ],
)
@pytest.mark.soak(ci_step=3)
async def test_an_expectation_describes_the_body_or_the_request(
    tmp_path: Path, route: str, expect: str, failure: str
) -> None:
    result = await run(tmp_path, route, f"expect.{expect}")
    assert result.passed == (not failure), result.failures
    assert failure in str(result.failures)


@pytest.mark.parametrize("answer", [PLACED, ENVELOPE % PLACED, '{"Placed": {"No": "7"}}'])
async def test_a_step_gets_the_content_of_a_soap_answer(tmp_path: Path, answer: str) -> None:
    result = await run(tmp_path, "asks", f"answers.erp = [{{ text = '{answer}' }}]\nexpect.bodies.api.no = '7'")
    assert (result.failures, result.warnings) == ((), ())


@pytest.mark.parametrize("answer", [FAULT, ENVELOPE % FAULT])
async def test_a_fault_is_a_refusal(tmp_path: Path, answer: str) -> None:
    answers = f"answers.erp = [{{ status = 500, text = '{answer}' }}]\n"
    assert (await run(tmp_path, "orders", answers + "expect.ends.erp = 'dead'")).passed
    assert "no such zip" in str((await run(tmp_path, "asks", answers + "expect.bodies.api.no = '7'")).notes)


async def test_a_failed_test_names_the_error_behind_a_request(tmp_path: Path) -> None:
    lines = f"answers.erp = [{{ text = '{PLACED}' }}]\nexpect.bodies.api.no = '7'"
    result = await run(tmp_path, "asks", lines, ASKING.replace("Placed.No", "Placed.Typo"))
    assert "Typo" in result.explained.reason


async def test_a_test_that_takes_a_refusal_for_a_success_fails(tmp_path: Path) -> None:
    config = ASKING.replace('to = ["mail"]', 'to = ["mail", "api"]')
    lines = """answers.api = [{ text = '{"fine": false}' }]\nexpect.ends.api = 'delivered'"""
    result = await run(tmp_path, "mails", lines, config)
    assert "it is dead" in result.failures[0]
    assert (await run(tmp_path, "mails", lines.replace("false", "true"), config)).passed


async def test_the_manual_tests_the_text_of_a_mail_from_a_template(tmp_path: Path) -> None:
    page = Path(__file__).parents[2] / "docs/tasks/testing.md"
    [line] = [line for line in page.read_text().splitlines() if line.startswith("expect.holds.letter")]
    config = CONFIG.replace('text = "Deer', '# "Deer')
    config = config.replace('{ read = "json" }', '{ read = "json" }, { template = "text", file = "maps/letter.txt" }')
    (tmp_path / "maps").mkdir()
    (tmp_path / "maps/letter.txt").write_text("Dear Doe, we have order {body.id}.")
    assert (await run(tmp_path, "mails", line.replace("letter", "mail"), config)).failures == ()
