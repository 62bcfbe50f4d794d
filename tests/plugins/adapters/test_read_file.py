"""The target `read_file` responds with a whole file below its folder, and with no other."""

import json
import os
from unicodedata import normalize

import pytest
from support.message_outcomes import fate
from support.small_configs import HEAD, lint_messages

from esb.testing.harness import open_harness

CONFIG = f"""{HEAD}[target.files]
read_file = "docs"
OPTIONS
[target.out]
memory = "out"
[route.orders]
from = {{ memory = "in" }}
do = [{{ read = "json" }}, {{ enrich = "files", with = "{{body.name}}", into = "body.found", miss = MISS }}, {{ write = "json" }}]
to = ["out"]
"""


@pytest.fixture
def docs(tmp_path):
    (tmp_path / "docs").mkdir()
    return tmp_path / "docs"


async def read(docs, name, options='name = "{body}"', miss='"error"'):
    """The content that the message gets; else its state with the reason."""
    config = CONFIG.replace("OPTIONS", options).replace("MISS", miss)
    async with open_harness(config, folder=docs.parent, real=["files"]) as bus:
        uid = (await bus.send("orders", json.dumps({"name": name}))).id
        await bus.settled()
        bodies = bus.targets["out"].bodies
        return json.loads(bodies[0])["found"] if bodies else await fate(bus, uid)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "content", "option", "found"),
    [
        ("a.json", b'\xef\xbb\xbf{"days": 30}', "", {"days": 30}),
        ("2026/A.XML", b"<a><b>1</b></a>", "", {"a": {"b": "1"}}),
        ("a.txt", "Müller".encode(), "", "Müller"),
        ("a.txt", "Müller".encode("utf-8-sig"), 'encoding = "windows-1252"', "Müller"),
        ("a.txt", "Müller".encode("utf-16"), "", "Müller"),
        ("a.md", "Müller".encode("utf-8-sig"), "", "Müller"),
        ("a.csv", "Müller".encode("cp1252"), 'encoding = "windows-1252"', "Müller"),
        ("empty.txt", b"", "", ""),
        ("a.pdf", b"%PDF\xff", "base64 = true", "JVBERv8="),
    ],
)
@pytest.mark.soak(ci_step=4)
async def test_a_file_is_read_as_it_was_saved_and_stays(docs, name, content, option, found):
    (docs / name).parent.mkdir(exist_ok=True)
    (docs / name).write_bytes(content)
    assert await read(docs, name, f'name = "{{body}}"\n{option}') == found
    assert (docs / name).read_bytes() == content


async def test_a_name_that_a_mac_has_written_is_found(docs):
    (docs / normalize("NFD", "ü.txt")).write_text("x")
    assert await read(docs, "ü.txt") == "x"


@pytest.mark.slow
async def test_the_newest_file_is_not_one_that_is_being_uploaded(docs):
    for age, name in enumerate(["c.txt.part", "a.TXT", "b.txt"]):
        (docs / name).write_text(name)
        os.utime(docs / name, (100 - age, 100 - age))
    assert await read(docs, "", 'newest = "*"') == "a.TXT"
    assert await read(docs, "", 'newest = ["*.md", "b.*"]') == "b.txt"


@pytest.mark.slow
async def test_a_missing_file_is_a_miss_but_a_missing_folder_is_an_outage(docs):
    assert await read(docs, "a.txt", miss='"null"') is None
    docs.rmdir()
    assert await read(docs, "a.txt", miss='"null"') == ("open", "")


@pytest.mark.slow
@pytest.mark.parametrize(
    "name",
    ["../routes.toml", "/routes.toml", ".hidden", "", "link", "out/routes.toml", "pipe", "sub", "large", "bytes"],
)
@pytest.mark.soak(ci_step=3)
async def test_no_other_content_is_given(docs, name):
    (docs / ".hidden").write_text("x")
    (docs / "link").symlink_to("../routes.toml")
    (docs / "out").symlink_to("..")
    (docs / "sub").mkdir()
    (docs / "large").write_bytes(b"x" * 2001)
    (docs / "bytes").write_bytes(b"\xff")
    os.mkfifo(docs / "pipe")
    assert (await read(docs, name, 'name = "{body}"\nmax_size = "2kB"'))[0] == "quarantined"


@pytest.mark.parametrize("options", ["", 'name = "a"\nnewest = "*"', 'newest = "a/*.csv"'])
def test_it_needs_one_name_or_pattern(options):
    assert "E120" in str(lint_messages(CONFIG.replace("OPTIONS", options).replace("MISS", '"error"')))
