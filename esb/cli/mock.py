"""`esb mock`: stands in for an HTTP target."""

from __future__ import annotations

import asyncio
import re
from pathlib import Path

import click
import msgspec
from aiohttp import web

from esb.cli.config_files import load_config
from esb.cli.options import config_option
from esb.cli.output import CommandError
from esb.cli.terminal import print_line
from esb.config.model import TargetSpec
from esb.config.sections.tests import TARGET_ANSWER, TARGET_ANSWER_HINT

LOCAL_URL = re.compile(r"http://(?:127\.0\.0\.1|localhost):(\d+)")
"""An address of this machine in a target's URL."""
SILENCE_S = 3600.0
"""How long a `timeout` answer stays silent."""


@click.command(epilog="Example: esb mock shop --script '503 Retry-After=5' --script 'down for 1m' --script 200")
@click.argument("target")
@click.option("--port", type=click.IntRange(0, 65535), help="The port. Default: the port in the URL of the target.")
@click.option(
    "--script",
    multiple=True,
    help="The next response, as in a [[test]]. Can be repeated; after that all responses are 200.",
)
@click.option("--reply", default="", help="The body of successful responses.")
@click.option("--count", type=click.IntRange(min=1), help="Exit after this number of requests.")
@config_option
def mock(
    target: str, port: int | None, script: tuple[str, ...], reply: str, count: int | None, file: Path | None
) -> None:
    """Simulate an HTTP target on this machine. It sends the given responses and shows every request. Ctrl-C ends it."""
    config, _ = load_config(file)
    if target not in config.targets:
        raise CommandError(f"there is no target {target}; there is {', '.join(config.targets)}", 2)
    for answer in script:
        if not TARGET_ANSWER.fullmatch(answer):
            raise CommandError(f'"{answer}" is not a response; write one of {TARGET_ANSWER_HINT}', 2)
    asyncio.run(_serve(_local_port(config.targets[target]) if port is None else port, script, reply, count))


def _local_port(spec: TargetSpec) -> int:
    """The port of this machine in the target's URL."""
    name = spec.component.name
    if name != "http":
        raise CommandError(f"{spec.name} is a target of type {name}; only HTTP targets can be simulated", 2)
    match = LOCAL_URL.search(str(getattr(spec.options, spec.component.main)))
    if match is None:
        raise CommandError(
            f"{spec.name} is not on this machine; write --port N, and use this port in a test configuration", 2
        )
    return int(match[1])


async def _serve(port: int, script: tuple[str, ...], reply: str, count: int | None) -> None:
    from esb.clock import SystemClock
    from esb.testing.harness import Script

    answers, served, over = Script(SystemClock(), script), 0, asyncio.Event()

    async def answer(request: web.Request) -> web.StreamResponse:
        nonlocal served
        body = (await request.read()).decode(errors="replace").rstrip()
        scripted = str(answers.next_answer())
        print_line(f"{scripted:<20} {request.method} {request.path_qs}  {body}")
        served += 1
        if served == count:
            over.set()
        return await _scripted_response(request, scripted, reply)

    app = web.Application(client_max_size=1 << 30)
    app.router.add_route("*", "/{path:.*}", answer)
    runner = web.AppRunner(app, access_log=None, shutdown_timeout=1.0)
    await runner.setup()
    try:
        site = web.TCPSite(runner, "127.0.0.1", port)
        await site.start()
        host, bound = runner.addresses[0][:2]
        print_line(f"listening on http://{host}:{bound}", err=True)
        await over.wait()
    except OSError as error:
        raise CommandError(f"cannot listen on port {port}: {error.strerror}", 2) from error
    finally:
        await runner.cleanup()


async def _scripted_response(request: web.Request, scripted: str, reply: str) -> web.Response:
    """The scripted answer in HTTP: `down` cuts the connection, `timeout` sends nothing, `garbage` sends invalid
    HTTP."""
    word, _, rest = scripted.partition(" ")
    if word in ("down", "timeout", "garbage"):
        if word == "timeout":
            await asyncio.sleep(SILENCE_S)
        if request.transport is not None and word == "garbage":
            request.transport.write(b"\0garbage\r\n\r\n")
            request.transport.close()
        elif request.transport is not None:
            request.transport.abort()
        return web.Response()  # the connection is closed, so that nobody gets it
    status = 200 if word == "ok" else int(word)
    name, _, value = rest.partition("=")
    headers = {name: value} if name else {}
    return web.Response(
        status=status, text=reply if status < 300 else "", headers=headers, content_type=_media_type(reply)
    )


def _media_type(reply: str) -> str:
    """The media type of the reply, by which the bus decodes it."""
    if reply.lstrip().startswith("<"):
        return "application/xml"
    try:
        msgspec.json.decode(reply)
    except msgspec.DecodeError:
        return "text/plain"
    return "application/json"
