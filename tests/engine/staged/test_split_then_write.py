"""A split that does not directly follow its read stores its parts as JSON. A `write` still gives its own format."""

import pytest

from esb.testing.harness import open_harness

pytestmark = pytest.mark.slow

CONFIG = """esb = 2
[defaults]
owner = "a@example.org"
[route.r]
from = {{ http = "POST /r" }}
do = [{{ read = "{format}" }}, {{ keep = "true", reason = "all" }}, {{ split = "{path}" }}{route}]
to = ["out"]
[target.out]
memory = "out"
do = [{target}]
"""
MESSAGE = b"MSH|^~\\&|A\rPID|1\r"


@pytest.mark.parametrize("place", ["route", "target"])
@pytest.mark.parametrize(
    ("format", "path", "body", "part"),
    [
        ("csv", "rows", b"a,b\r\n1,2\r\n", b"a,b\r\n1,2\r\n"),
        ("xml", "body.a.b", b"<a><b><c>1</c></b></a>", b"<c>1</c>"),
        ("hl7", "body.messages", b"BHS|^~\\&\r" + MESSAGE + b"BTS|1\r", MESSAGE),
        ("hl7", "body.messages", MESSAGE, MESSAGE),
    ],
    ids=["csv", "xml", "hl7-batch", "hl7-single"],
)
async def test_an_unchanged_part_is_written_in_the_format_of_the_write(
    format: str, path: str, body: bytes, part: bytes, place: str
) -> None:
    write = f'{{ write = "{format}" }}'
    steps = {"route": f", {write}", "target": ""} if place == "route" else {"route": "", "target": write}
    async with open_harness(CONFIG.format(format=format, path=path, **steps)) as bus:
        await bus.send("r", body)
        await bus.advance(1)
        [sent] = bus.targets["out"].bodies
    assert sent.strip().endswith(part.strip())
