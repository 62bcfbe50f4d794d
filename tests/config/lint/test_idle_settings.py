"""Warnings of settings that do not have the effect that they seem to have."""

import re
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest
from support.dry_runs import run_command
from support.small_configs import lint_messages, registry
from support.step_trials import FILES, configuration

from esb.config.lint.values.idle_braces import check_idle_braces
from esb.config.specs.components import ComponentSpec
from esb.testing.harness import write_config

SPLIT = '{ split = "body.l", carry = { n = "body.n" } }'
PARENT, GATHER = '{ log = "{parent.n}" }', '{ gather = "split" }'


def codes(steps: str, more: str = "") -> list[str]:
    lines = lint_messages(configuration(f'{{ read = "json" }}, {steps}', more))
    return re.findall(r"\b(?:W95\d|W309|W470|E\d{3})\b", str(lines))


def test_each_plain_text_of_each_component_warns_of_a_placeholder_or_reads_it() -> None:
    warned: list[object] = []
    diagnostics = SimpleNamespace(block=lambda place, *_, **__: warned.append(place))
    for key in registry().components:
        component = msgspec.structs.replace(registry().components[key], inner=None)
        fields = msgspec.structs.fields(component.options)
        plain = {field.encode_name: "x/{body.id}" for field in fields if field.type in (str, str | None)}
        assert set(component.own_braces) <= {field.encode_name for field in fields}
        warned.clear()
        check_idle_braces(ComponentSpec(component=component, options=plain, place=("target", "t")), diagnostics)
        assert len(warned) == len(set(plain) - set(component.own_braces)), key


@pytest.mark.parametrize(
    ("target", "found"),
    [
        ('amqp = "amqp://127.0.0.1"\nrouting_key = "k"\nexchange = "x.{body.land}"', ["W950"]),
        ('amqp = "amqp://127.0.0.1"\nrouting_key = "k"\nexchange = "{land}"', ["W950"]),
        ('memory = "{formatDate(now, 1)}"', ["W950"]),
        ("""memory = "Driver={SQLite3} '{a}' {call p(?)} a{2} *.{csv,txt} {urn:x}a {}" """, []),
        ('http = "GET http://127.0.0.1:9/?a={urlEncode(body.s)}"', ["W951"]),
        ("""http = 'GET http://127.0.0.1:9/{body.s.replace("/","%2F")}'""", ["W951"]),
        ("""http = 'GET http://127.0.0.1:9/a%20{body.s.replace("%2F","/")}?q={toJson(body)}'""", []),
        ('http = "GET http://127.0.0.1:9/"\nheaders = { a = "{urlEncode(body.s)}" }', []),
    ],
)
def test_braces_and_escapes_in_a_target(target: str, found: list[str]) -> None:
    assert codes("", f"[target.t]\n{target}") == found


@pytest.mark.parametrize(
    ("value", "format"),
    [
        ('"<![CDATA[" + body.s + "]]>"', "xml"),
        ('body.s.replace("&", "&amp;").replace("x", "y")', "xml"),
        ("urlEncode(body.s)", "form"),
        (r'body.s.replace("\"", "\\\"")', "json"),
        (r'body.s.replace("\"", "\"\"")', "csv"),
        (r'body.s.replace("&", "\\T\\")', "hl7"),
        ('body.s.replace("+", "?+")', "edifact"),
    ],
)
def test_an_escape_by_hand_before_a_write(value: str, format: str) -> None:
    section, write = f"[map.x]\nA.B = '{value}'", f'{{ write = "{format}" }}'
    assert "W951" in codes(f'{{ map = "x" }}, {write}', section)
    assert "W951" in codes(f"""{{ set = {{ "body.x" = '{value}' }} }}, {write}""")
    assert "W951" not in codes('{ map = "x" }, { write = "text" }', section)


@pytest.mark.parametrize(
    ("steps", "found"),
    [
        (f"{SPLIT}, {GATHER}, {PARENT}", ["W470"]),
        (f"{PARENT}, {SPLIT}", ["W470"]),
        (f'{SPLIT}, {{ gather = "{{parent.n}}", until = {{ idle = "1s" }} }}, {{ log = "{{part.index}}" }}', ["W470"]),
        (f"{SPLIT}, {PARENT}, {GATHER}", []),
        (f'{SPLIT}, {{ resequence = "{{body}}" }}, {PARENT}', []),
        ('{ split = "body.l", bad = "dead" }', ["W309"]),
        ('{ split = "body.l", bad = "quarantine" }', []),
        (f'{{ split = "body.l", if = "body.n > 1" }}, {GATHER}', ["W952"]),
        ('{ loop = [{ log = "{body.n}" }], while = "false", most = 1, every = "1s" }', ["W309"]),
        ('{ gather = "all", until = { idle = "1s" }, late_for = "1d" }', ["W309"]),
        ('{ template = "text", text = "{body.n}", into = "local.x", encoding = "cp1252" }', ["W309"]),
        ('{ write = "xml", root = "{body.s}" }', ["W950"]),
    ],
)
def test_settings_of_steps(steps: str, found: list[str]) -> None:
    assert codes(steps) == found


def test_json_by_hand_in_a_request_or_a_reply() -> None:
    ask = '{ ask = "t", with = "{toJson(body)}" }'
    assert codes(ask, '[target.t]\nhttp = "POST http://127.0.0.1:9/"') == ["W951"]
    assert codes(ask, '[target.t]\nhttp = "GET http://127.0.0.1:9/?q={body}"') == []
    assert codes('{ reply = "{toJson(body)}" }') == ["W951"]
    assert codes('{ reply = "{toJson(body)}", headers = { Content-Type = "text/plain" } }') == []


def test_a_key_of_the_route_that_only_parts_get() -> None:
    assert codes('{ split = "body", if = "has(header.batch)" }', 'once = "{body.id}"') == ["W952"]


@pytest.mark.parametrize(
    ("read", "split", "found"),
    [
        ("csv", '"rows", if = "has(body.sku)" }', ["W952"]),
        ("csv", '"rows", if = "size(body.rows) > 1" }', []),
        ("csv", '"rows", if = "size(body.rows) > 0" }', ["W952"]),
        ("json", '"body.l", if = "count(body.l) >= 1" }', ["W952"]),
        ("json", '"body.l", if = "body.l.size() != 0" }', ["W952"]),
        ("json", '"body", if = "body != []" }', ["W952"]),
        ("json", '"body.l", if = "size(body.l) > 0" }, { log = "empty", if = "!has(part.index)" }', []),
        ("json", '"body.l", if = "size(body.other) > 0" }', []),
        ("json", '"body", if = "!has(body.id)" }', []),
        ("xml", '"body.Order.Line", carry = { order = "body.Order" } }', ["W953"]),
        ("json", '"body.l", carry = { all = "body" } }', ["W953"]),
        ("xml", '"body.Order.Line", carry = { a = "body.Order.Id", b = "body.Order.Line", c = "body.Ord" } }', []),
    ],
)
def test_an_if_or_a_carry_of_a_split_that_reaches_further_than_it_seems(
    read: str, split: str, found: list[str]
) -> None:
    lines = lint_messages(configuration(f'{{ read = "{read}" }}, {{ split = {split}'))
    assert re.findall(r"\b(?:W95\d|E\d{3})\b", str(lines)) == found


def test_bad_of_a_read_that_streams() -> None:
    assert "bad has no effect" in str(
        lint_messages(configuration('{ read = "csv", bad = "dead" }, { split = "rows" }'))
    )


@pytest.mark.slow
@pytest.mark.parametrize(
    ("step", "found"),
    [
        ("""template = "json", text = '[{toJson(body)}]'""", ["W951"]),
        ("""template = "json", text = '["{toJson(body)}"]'""", []),
        ("""template = "xml", text = '<a>{toXml(body)}</a>'""", ["W951"]),
        ("""template = "html", text = '<a href="/?q={urlEncode(body.s)}">&amp;</a>'""", []),
        ('enrich = "names", with = "{body.n}", into = "local.x", cache = "1m"', ["W309"]),
    ],
)
def test_settings_of_opened_steps(tmp_path: Path, step: str, found: list[str]) -> None:
    file = write_config(tmp_path, configuration(f'{{ read = "json" }}, {{ {step} }}'), FILES)
    assert re.findall(r"(W95\d|W309) route", str(run_command("check", "-f", str(file)))) == found


def test_the_advice_for_a_fixed_slip_is_valid() -> None:
    text = configuration("").replace('["out"]', '{ slip = "out,out", allow = ["out"] }')
    [advice] = re.findall(r'E187.*(slip = ".*")', "\n".join(lint_messages(text)))
    assert lint_messages(text.replace('slip = "out,out"', advice)) == []


@pytest.mark.parametrize(
    ("body", "found"),
    [
        ("q={urlEncode(state.q)}", ["W951"]),
        ("<a>{toXml(state)}</a>", ["W951"]),
        ("{toJson(state)}", ["W951"]),
        ('{{"q": {toJson(state.q)}}}', ["W951"]),
        ('{{"q": "{toJson(state)}", "u": "{urlEncode(state.q)}"}}', []),
        ("q={toJson(state)}", []),
    ],
)
def test_an_escape_by_hand_in_the_body_of_a_poll(body: str, found: list[str]) -> None:
    state = 'start = { q = "a" }, state = { q = "body.q" }'
    source = f"""from = {{ poll = "POST http://127.0.0.1:9/", body = '{body}', {state} }}"""
    assert codes("", f'[route.p]\n{source}\nto = ["out"]') == found
