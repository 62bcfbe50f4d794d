"""The step `template`: values stay text in what it makes, and a list is repeated however many items it has."""

import json
from pathlib import Path
from typing import Any

import pytest
from support.dry_runs import run_command
from support.message_outcomes import fate
from support.small_configs import HEAD, registry

from esb.config.loader import load
from esb.testing.harness import open_harness, write_config

NASTY = "a<b>&\"c'|^~\\\r\n{d}"


def config(step: str, read: str = "json") -> str:
    return f"""{HEAD}[target.out]
memory = "out"
[route.r]
from = {{ memory = "in" }}
do = [{{ read = "{read}" }}, {step}]
to = ["out"]
"""


def inline(format: str, text: str, more: str = "") -> str:
    return f'{{ template = "{format}", text = {json.dumps(text)}{more} }}'


async def made(step: str, *bodies: Any, read: str = "json") -> list[bytes | str]:
    """The body that each message becomes, or the reason for its quarantine."""
    results: list[bytes | str] = []
    async with open_harness(config(step, read)) as bus:
        for body in bodies:
            uid = (await bus.send("r", body if isinstance(body, str) else json.dumps(body))).id
            await bus.settled()
            results.append((await fate(bus, uid))[1] or bus.targets["out"].bodies[-1])
    return results


@pytest.mark.slow
async def test_a_letter_repeats_its_lines_and_a_tag_takes_its_line_with_it() -> None:
    text = "Dear {body.name},\n  {each body.lines}\n- {item.sku}{if item.n > 1} x{item.n}{end}\n{else}\nnothing\n{end}\n{{ok}}"
    lines = [{"sku": "A", "n": 1}, {"sku": "B", "n": 2}]
    assert await made(inline("text", text), {"name": "{Zoë}", "lines": lines}, {"name": "X", "lines": []}) == [
        "Dear {Zoë},\n- A\n- B x2\n{ok}".encode(),
        b"Dear X,\nnothing\n{ok}",
    ]


async def test_an_element_is_repeated_whether_it_came_never_once_or_twice() -> None:
    step = inline("text", "{each body.Order.Line}[{item.Sku}:{each item.Note}{item};{end}]{end}.")
    line = "<Line><Sku>A</Sku><Note>x</Note></Line>"
    bodies = [f"<Order><Id>1</Id>{line * count}</Order>" for count in range(3)]
    assert await made(step, *bodies, read="xml") == [b".", b"[A:x;].", b"[A:x;][A:x;]."]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("format", "text", "expected"),
    [
        (
            "xml",
            "\n<a t='>{body.x}'><!-- ' -->{body.x}</a>",
            "<a t='>a&lt;b&gt;&amp;&quot;c&#x27;|^~\\&#13;&#10;{d}'><!-- ' -->a&lt;b&gt;&amp;\"c'|^~\\&#13;\n{d}</a>",
        ),
        (
            "html",
            "<style>p>b{{}}</style>1 < {body.x}",
            "<style>p>b{}</style>1 < a&lt;b&gt;&amp;&quot;c&#x27;|^~\\\r\n{d}",
        ),
        (
            "json",
            '{{"\\"": "<{body.x}>", "x": {body.x}, "n": [{each body.n}{if item != 2}{item}{end}{end}], "all": {body.n} }}',
            f'{{"\\"": {json.dumps(f"<{NASTY}>")}, "x": {json.dumps(NASTY)}, "n": [1,3], "all": [1,2,3] }}',
        ),
        (
            "hl7",
            "MSH|^~\\&|A|B|||20260301||ADT^A08|1|P|2.5\n\n  NTE|1||{body.x}",
            "MSH|^~\\&|A|B|||20260301||ADT^A08|1|P|2.5\rNTE|1||a<b>\\T\\\"c'\\F\\\\S\\\\R\\\\E\\\\X0D\\\\.br\\{d}\r",
        ),
    ],
)
async def test_a_value_stays_text(format: str, text: str, expected: str) -> None:
    assert await made(inline(format, text), {"x": NASTY, "n": [1, 2, 3]}) == [expected.encode()]


async def test_a_field_of_hl7_keeps_its_components_under_the_separators_of_the_template() -> None:
    step = inline("hl7", "MSH#!~\\&#A#B###20260301##ADT!A08#1#P#2.5\nPID#1##{body.PID.3}##{body.PID.5}")
    message = "MSH|^~\\&|A|B|||20260301||ADT^A01|1|P|2.5\rPID|1||1^^^N~2||DO#E^JANE\r"
    (body,) = await made(step, message, read="hl7")
    assert body.endswith(b"\rPID#1##1!!!N~2##DO\\F\\E!JANE\r")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("step", "value", "reason"),
    [
        (inline("text", "{body.x}"), None, "is null"),
        (inline("text", "{body.x}"), [1], "cannot be used in a string"),
        (inline("text", "{if body.x}a{end}"), "yes", "true or false"),
        (inline("text", "{body.x}", ', encoding = "iso-8859-1"'), "€", "U+20AC is not in"),
        (inline("xml", "<a>{body.x}</a>"), "\x01", "U+0001, which XML does not allow"),
        (inline("xml", "<a>{body.x}</b>"), "x", "makes no valid xml"),
        (inline("html", '<a href="{body.x}">'), " java\nscript:x", "is a script"),
        (inline("hl7", "MSH|^~\\&|A^{body.x}"), {"1": "a", "2": "b"}, "cannot be used in a string"),
        (inline("hl7", "MSH|^~\\&|{body.x}^B"), {"1": "a", "2": "b"}, "cannot be used in a string"),
        (inline("hl7", "MSH|^~\\&|{body.x}&B"), {"1": "a", "2": "b"}, "cannot be used in a string"),
    ],
)
@pytest.mark.soak(ci_step=3)
async def test_a_value_that_does_not_fit_quarantines_the_message(step: str, value: Any, reason: str) -> None:
    (result,) = await made(step, {"x": value})
    assert isinstance(result, str) and reason in result


async def test_a_text_can_go_into_a_variable_and_later_expressions_still_see_the_fields() -> None:
    steps = [inline("text", "<{body.x}>", ', into = "local.note"'), inline("html", "{local.note}")]
    steps.append("""{ set = { "header.x" = 'body.x' } }""")
    async with open_harness(config(", ".join(steps))) as bus:
        await bus.send("r", '{"x": "a"}')
        await bus.settled()
        (got,) = bus.targets["out"].taken
        assert (got.body, got.media, got.headers["x"]) == (b"&lt;a&gt;", "text/html; charset=utf-8", "a")


def test_the_file_of_a_template_counts_for_the_version(tmp_path: Path) -> None:
    text = config('{ template = "text", file = "maps/a.txt" }')
    hashes = {load(write_config(tmp_path, text, {"maps/a.txt": content}), registry()).hash for content in "ab"}
    assert len(hashes) == 2


@pytest.mark.slow
@pytest.mark.parametrize(
    ("format", "content", "error"),
    [
        ("text", "a\n{each body.x}", 'E822 route "r": maps/a.txt, line 2: {each ...} without its {end}'),
        ("text", "", "is empty"),
        ("text", "{end}", "{end} without"),
        ("text", "\n\n{item.x}", "line 3: "),
        ("text", "{body.x", "E226"),
        ("text", "{local.x}", "E821"),
        ("text", b"\xff", "is not UTF-8"),
        ("xml", "<a x={body.x}/>", "cannot be escaped here"),
        ("xml", "<a><![CDATA[{body.x}]]></a>", "cannot be escaped here"),
        ("xml", "<?xml version='1.0' encoding='ISO-8859-1'?><a/>", "declares ISO-8859-1"),
        ("html", "<SCRIPT>x = '{body.x}'</script>", "cannot be escaped here"),
        ("html", "<a onclick=\"f('{body.x}')\">", "holds code"),
        ("json", '{if body.x}"{end}', "ends within"),
    ],
)
def test_the_check_finds_a_wrong_template(tmp_path: Path, format: str, content: str | bytes, error: str) -> None:
    file = write_config(tmp_path, config(f'{{ template = "{format}", file = "maps/a.txt" }}'), {"maps/a.txt": content})
    code, output = run_command("check", "-f", str(file))
    assert code != 0 and error in output


async def test_a_template_that_makes_no_valid_message_is_refused() -> None:
    (reason,) = await made(inline("xml", "<a><b>{body.name}</a>"), {"name": "Zoe"})
    assert "template" in reason and "mismatch" in reason, reason


async def test_the_size_of_an_hl7_field_in_a_variable_is_never_that_of_its_components() -> None:
    steps = """{ set = { "local.ids" = 'body.PID.3' } }, """ + inline("json", '"x"') + ', { read = "json" }, '
    one, two = (f"MSH|^~\\&|A\rPID|1||{ids}\r" for ids in ("7^^^N^MR", "7^^^N^MR~8"))
    reason, size = await made(steps + inline("text", "{size(local.ids)}"), one, two, read="hl7")
    assert "may be one field with components" in reason and size == b"2"
