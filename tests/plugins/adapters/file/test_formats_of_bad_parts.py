"""Only rows that can come back as CSV are in a file called `.bad.csv`."""

import json

import pytest
from esb_plugins.file_kit.rejected_files import rejected_files

from esb.engine.staged.splitter import UNWRAPPED_ROWS
from esb.testing.harness import open_harness

pytestmark = pytest.mark.slow

CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
[target.out]
memory = "out"
[map.bad]
n = 'int(message.id)'
[map.all]
rows = 'body.rows'
[route.r]
from = { memory = "r" }
do = [STEPS, { map = "bad" }, { write = "json" }]
to = ["out"]
"""
HL7 = b"MSH|^~\\&|A|B|C|D|20260101||ADT^A01|1|P|2.5\rPID|1\r"


@pytest.mark.parametrize(
    ("form", "step", "path", "body", "ending", "content"),
    [
        ("csv", '{ map = "all" },', "rows", b"n\na\nb\n", "jsonl", b'{"n":"a"}\n{"n":"b"}\n'),
        ("json", "", "rows", b'{"rows":[{"n":\n1},{"n":2}]}', "jsonl", b'{"n": 1}\n{"n":2}\n'),
        ("xml", "", "body.a.b", b"<a><b>1</b><b>2</b></a>", "xml", b"<rejected>\n<b>1</b>\n<b>2</b>\n</rejected>\n"),
        ("yaml", "", "rows", b"rows:\n- a: 1\n- a: 2\n", "yaml", b"---\na: 1\n---\na: 2\n"),
        ("hl7", "", "body.messages", 2 * HL7, "hl7", 2 * HL7),
    ],
)
async def test_other_parts_keep_their_format(form, step, path, body, ending, content):
    async with open_harness(
        CONFIG.replace("STEPS", f'{{ read = "{form}" }}, {step} {{ split = "{path}" }}')
    ) as harness:
        planned = await harness.bus.staged.wait_planned((await harness.send("r", body)).id)
    files = rejected_files(f"day.{form}", planned.rejected, planned.format)
    assert files.pop(f"day.bad.{ending}.reason.txt").count(b"\n") == 2
    assert files == {f"day.bad.{ending}": content}


@pytest.mark.parametrize("form", ["csv", "xml", "jsonl", "xlsx"])
def test_encrypted_rows_leave_only_a_note(form):
    files = rejected_files(f"day.{form}.pgp", [UNWRAPPED_ROWS], form)
    assert files == {f"day.{form}.pgp.bad.reason.txt": f"{UNWRAPPED_ROWS[2]}\n".encode()}


@pytest.mark.parametrize(
    ("options", "encoding", "mark", "delimiter", "name"),
    [
        ("", "utf-16-be", "\ufeff", "\t", "Łódź"),
        ("", "utf-8", "\ufeff", ";", "Ulm"),
        (', encoding = "windows-1252"', "cp1252", "", ";", "Köln €"),
        (', encoding = "utf-16-le"', "utf-16-le", "", ",", "Łódź"),
        (', encoding = "cp037", delimiter = ":"', "cp037", "", ":", "Köln"),
    ],
)
async def test_rejected_rows_are_written_like_their_file_and_can_be_put_back(options, encoding, mark, delimiter, name):
    steps = f'{{ read = "csv", types = {{ qty = "int" }}{options} }}, {{ split = "rows" }}'
    text = f"{mark}town|qty\r\nBonn|1\r\n{name}|{name}\r\n".replace("|", delimiter)
    async with open_harness(CONFIG.replace('STEPS, { map = "bad" }', steps)) as harness:
        planned = await harness.bus.staged.wait_planned((await harness.send("r", text.encode(encoding))).id)
        [content] = rejected_files("day.csv", planned.rejected, planned.format, planned.spelling).values()
        head, row, end = content.decode(encoding).split("\r\n")
        assert (head, end) == (f"{mark}town|qty|line|reason".replace("|", delimiter), "")
        assert row.startswith(f"{name}|{name}|3|".replace("|", delimiter)) and "\\" not in row
        mended = row.replace(f"{delimiter}{name}", f"{delimiter}2", 1)
        await harness.send("r", f"{head}\r\n{mended}\r\n".encode(encoding))
        await harness.settled()
        assert json.loads(harness.targets["out"].bodies[-1]) == {"town": name, "qty": 2}


@pytest.mark.parametrize(("encoding", "mark"), [("utf-8", "\ufeff"), ("utf-8", ""), ("utf-16-le", ""), ("cp1252", "")])
async def test_rejected_lines_of_a_text_are_written_like_their_file(encoding, mark):
    body = f"{mark}Köln\nUlm\n".encode(encoding)
    steps = f'{{ read = "text", many = true, encoding = "{encoding}" }}, {{ split = "rows" }}'
    async with open_harness(CONFIG.replace("STEPS", steps)) as harness:
        planned = await harness.bus.staged.wait_planned((await harness.send("r", body)).id)
    assert rejected_files("day.txt", planned.rejected, planned.format, planned.spelling)["day.bad.txt"] == body
