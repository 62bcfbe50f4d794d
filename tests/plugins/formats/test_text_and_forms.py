"""The formats `text`, `jsonl` and `form`, and uploads: curl sends, and aiohttp reads what the targets post."""

import asyncio
import json
from collections.abc import AsyncIterator
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web
from esb_plugins.formats import form, text
from support.ports import free_port

from esb import BadPart, DecodeError, EncodeError
from esb.testing.harness import open_harness

CONFIG = """esb = 2
[bus]
http = "127.0.0.1:{port}"
[defaults]
owner = "a@example.org"
[target.out]
memory = "out"
[target.post]
http = "POST http://127.0.0.1:{peer}/"
[target.upload]
http = "POST http://127.0.0.1:{peer}/"
upload = {{ field = "doc", name = "{{source.name}}", fields = {{ about = "für {{source.name}}" }} }}
[route.r]
from = {{ http = "POST /in"{more} }}
do = [{steps}]
to = ["{target}"]
"""
LINES = '{ read = "text", many = true }, { split = "rows" }, { write = "json" }'
FORM = '{ read = "form", bad = "reply 422" }, { write = "json" }'


class Posted:
    """Runs a route, and sends one request to it with curl."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.peer = folder, free_port()
        self.forms: list[tuple[str, Any]] = []

    async def receive(self, request: web.Request) -> web.Response:
        for name, value in (await request.post()).items():
            if isinstance(value, web.FileField):
                with value.file:
                    value = (value.filename, value.content_type, value.file.read())
            self.forms.append((name, value))
        return web.Response()

    async def curl(self, steps: str, *arguments: str, file: bytes = b"", target: str = "out", more: str = "") -> Any:
        """Returns the JSON that the target `out` got, or the status of a refusal. `file` is the content of `ä.txt`."""
        (self.folder / "ä.txt").write_bytes(file)
        port = free_port()
        config = CONFIG.format(port=port, peer=self.peer, steps=steps, target=target, more=more)
        async with open_harness(config, real=["post", "upload"], sources=True) as bus:
            fixed = [
                "-s",
                "--noproxy",
                "*",
                "--retry",
                "8",
                "--retry-connrefused",
                "-o",
                "answer",
                "-w",
                "%{http_code}",
            ]
            curl = await asyncio.create_subprocess_exec(
                "curl",
                *fixed,
                *arguments,
                f"http://127.0.0.1:{port}/in",
                cwd=self.folder,
                stdout=asyncio.subprocess.PIPE,
            )
            status = int((await curl.communicate())[0])
            await bus.settled()
            return [json.loads(body) for body in bus.targets["out"].bodies] if status == 202 else status


@pytest.fixture
async def posted(tmp_path: Path) -> AsyncIterator[Posted]:
    made, app = Posted(tmp_path), web.Application()
    app.router.add_post("/", made.receive)
    runner = web.AppRunner(app)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", made.peer).start()
    yield made
    await runner.cleanup()


@pytest.mark.parametrize("charset", ["utf-8", "windows-1252"])
@pytest.mark.curl
async def test_a_text_is_split_into_lines_in_the_charset_of_its_sender(posted: Posted, charset: str) -> None:
    arguments = ["--data-binary", "@ä.txt", "-H", f"Content-Type: text/plain; charset={charset}"]
    bodies = await posted.curl(LINES, *arguments, file="Größe\r\n \r\n 5 €".encode(charset))
    assert sorted(body["text"] for body in bodies) == [" 5 €", "Größe"]


@pytest.mark.curl
async def test_json_lines_have_a_name_and_keys_for_each_line(posted: Posted) -> None:
    steps = '{ read = "jsonl" }, { split = "rows", once = "{body.id}" }, { write = "json" }'
    bodies = await posted.curl(steps, "--data-binary", "@ä.txt", file=b'{"id":1}\r\nwrong\n{"id":2}\n{"id":1}\n')
    assert sorted(body["id"] for body in bodies) == [1, 2]


@pytest.mark.curl
async def test_both_kinds_of_forms_are_read_and_json_is_not_taken_for_one(posted: Posted) -> None:
    fields = {"name": "Jö & Co", "tag": ["a", "b"]}
    assert await posted.curl(FORM, "--data-urlencode", "name=Jö & Co", "-d", "tag=a&tag=b") == [fields]
    file = {"name": "ä.txt", "type": "text/plain", "content": "/w0K"}
    arguments = ["-F", "name=Jö & Co", "-F", "tag=a", "-F", "tag=b", "-F", "doc=@ä.txt"]
    assert await posted.curl(FORM, *arguments, file=b"\xff\r\n") == [fields | {"doc": file}]
    assert await posted.curl(FORM, "--json", '{"a": "b=c"}') == 422


@pytest.mark.curl
async def test_a_target_posts_a_form(posted: Posted) -> None:
    steps = '{ read = "json" }, { write = "form", nested = "brackets" }'
    await posted.curl(steps, "--json", '{"sum": 1.10, "to": {"name": "a&b=ö"}, "ids": [7], "x": null}', target="post")
    assert posted.forms == [("sum", "1.10"), ("to[name]", "a&b=ö"), ("ids[0]", "7"), ("x", "")]
    posted.forms.clear()
    steps = '{ read = "form" }, { write = "form", multipart = true }'
    await posted.curl(steps, "-F", "a=ö", "-F", "doc=@ä.txt", file=b"\xff", target="post")
    assert posted.forms == [("a", "ö"), ("doc", ("ä.txt", "text/plain", b"\xff"))]


@pytest.mark.parametrize("size", [1, 2000])
@pytest.mark.curl
async def test_a_target_uploads_the_body_as_a_file(posted: Posted, size: int) -> None:
    content = bytes(range(256)) * size
    await posted.curl("", "-F", "f=@ä.txt", file=content, target="upload", more=', form = "file"')
    assert posted.forms == [("about", "für ä.txt"), ("doc", ("ä.txt", "text/plain", content))]


def test_a_text_is_converted_and_a_wrong_line_is_rejected_alone() -> None:
    old, new = (text.TextCodec(text.Options(encoding=name, newline="\n")) for name in ("cp1252", "utf-8"))
    assert new.encode(old.decode(b"\x80\r\nb").tree) == "€\nb".encode()
    assert old.media_type == "text/plain; charset=windows-1252"
    parts = list(text.TextCodec(text.Options(many=True)).parts([b"a\n\xff", b"\nb"], "rows"))
    assert [isinstance(part, BadPart) for part in parts] == [False, True, False]
    for codec, body in ((new, b"\xe4"), (old, "Größe".encode())):
        with pytest.raises(DecodeError):
            codec.decode(body)


@pytest.mark.parametrize(
    ("codec", "tree", "output"),
    [
        (text.TextCodec(text.Options()), {"text": "a", "id": 1}, "one field"),
        (text.TextCodec(text.Options()), ["a\nb"], "line break"),
        (text.TextCodec(text.Options(encoding="ascii")), "ä", r"U\+00E4"),
        (form.FormCodec(form.Options()), {"a": {"b": 1}}, "no levels"),
        (form.FormCodec(form.Options()), {"a": Decimal("NaN")}, "cannot be a value"),
        (form.FormCodec(form.Options()), {"a": {"name": "n", "type": "", "content": ""}}, "multipart = true"),
        (form.FormCodec(form.Options(nested="brackets")), {"a": {"b][c": 1}}, "bracket"),
        (form.FormCodec(form.Options(multipart=True)), {"a": f"\r\n--{form.BOUNDARY}"}, "boundary"),
    ],
)
def test_a_value_that_would_be_lost_or_changed_is_refused(codec: Any, tree: Any, output: str) -> None:
    with pytest.raises(EncodeError, match=output):
        codec.encode(tree)


def test_a_form_from_an_editor_has_the_same_values() -> None:
    assert form.FormCodec(form.Options()).decode(b"\xef\xbb\xbfa=1+&b=2 \r\n  \r\n").tree == {"a": "1 ", "b": "2"}
