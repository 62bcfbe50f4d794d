"""`esb mock`: stands in for a target, or plays recorded traffic."""

import asyncio
import re
from collections.abc import Awaitable, Callable
from pathlib import Path

import click
from aiohttp import web

from esb.cli.authoring.test import run_in_memory
from esb.cli.config_files import load_config
from esb.cli.options import config_option
from esb.cli.output import CommandError, as_command_errors, require_known
from esb.cli.terminal import print_line, print_text
from esb.clock import SystemClock
from esb.config.model import Config
from esb.config.sections.tests import TARGET_ANSWER, TARGET_ANSWER_HINT
from esb.config.specs.targets import TargetSpec
from esb.plugin.registry import Registry
from esb.redaction import printable
from esb.testing.harness import AnswerScript
from esb.testing.recordings.folder import Recorded, Recording, media_type_of, read_recording
from esb.testing.recordings.playback import answer_from, play
from esb.testing.recordings.serving import RecordedAnswers, find_listener, serve_framed

LOCAL_ADDRESS = re.compile(r"(?:^|http://)(?:127\.0\.0\.1|localhost):(\d+)")
"""An address of this machine in a target's URL."""
SILENCE_S = 3600.0
"""How long a `timeout` answer stays silent."""


@click.command(epilog="Example: esb mock shop --script '503 Retry-After=5' --script 'down for 1m' --script 200")
@click.argument("target", metavar="TARGET|FIXTURES")
@click.argument("more", metavar="[FIXTURES]...", nargs=-1)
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
    target: str,
    more: tuple[str, ...],
    port: int | None,
    script: tuple[str, ...],
    reply: str,
    count: int | None,
    file: Path | None,
) -> None:
    """Simulate a target on this machine and show every request. Ctrl-C ends it. For an HTTP target, --script sets the
    responses. With a folder that `esb record` has written for a target, the recorded responses are used.

    With the folder of a route, its messages run through the configuration in memory, and nothing is sent.
    """
    config, registry = load_config(file)
    if more or (target not in config.targets and Path(target).is_dir()):
        if script or reply:
            raise CommandError("--script and --reply cannot be used with a recording", 2)
        _use_recordings(config, registry, [_read(config, Path(name)) for name in (target, *more)], port, count)
        return
    require_known("target", target, config.targets)
    for answer in script:
        if not TARGET_ANSWER.fullmatch(answer):
            raise CommandError(f'"{answer}" is not a response. Write one of {TARGET_ANSWER_HINT}', 2)
    spec = config.targets[target]
    if port is None and "http" not in spec.traits:
        hint = "Only HTTP targets can be simulated without a recording. Make one with esb record"
        raise CommandError(f"{spec.name} is a target of type {spec.component.name}. {hint}", 2)
    asyncio.run(_serve_script(_local_port(spec) if port is None else port, script, reply, count))


def _read(config: Config, folder: Path) -> Recording:
    with as_command_errors():
        recording = read_recording(folder)
    if recording.name not in (config.routes if recording.kind == "route" else config.targets):
        raise CommandError(
            f"{folder} is a recording of {recording.kind} {recording.name}, which the configuration lacks", 2
        )
    return recording


def _use_recordings(
    config: Config, registry: Registry, recordings: list[Recording], port: int | None, count: int | None
) -> None:
    """Plays the recorded routes, or serves one recorded target."""
    if any(item.kind == "route" for item in recordings):
        run_in_memory(play(config, registry, recordings, _show))
        return
    spec = config.targets[recordings[0].name]
    if len(recordings) > 1 or ("http" not in spec.traits and find_listener(spec, registry) is None):
        what = "several targets" if len(recordings) > 1 else f"a target of type {spec.component.name}"
        raise CommandError(f"{what} can be simulated in memory only. Add the folder of a recorded route", 2)
    asyncio.run(_serve_recording(config, registry, recordings[0], _local_port(spec) if port is None else port, count))


def _show(what: str, body: bytes) -> None:
    print_line(printable(what))
    if body:
        print_text(body.decode(errors="replace").replace("\r\n", "\n").replace("\r", "\n").rstrip())


def _local_port(spec: TargetSpec) -> int:
    """Returns the port in a target's address. Ends with 2 unless the address is on this machine."""
    match = LOCAL_ADDRESS.search(str(spec.main_value))
    if match is None:
        raise CommandError(
            f"{spec.name} is not on this machine. Write --port N, and use this port in a test configuration", 2
        )
    return int(match[1])


class Countdown:
    """Sets `over` after a given number of requests; never if no number is given."""

    def __init__(self, count: int | None) -> None:
        self.over = asyncio.Event()
        self._left = count or -1

    def count(self) -> None:
        self._left -= 1
        if not self._left:
            self.over.set()


async def _serve_recording(
    config: Config, registry: Registry, recording: Recording, port: int, count: int | None
) -> None:
    spec = config.targets[recording.name]
    requests = Countdown(count)

    def find(body: bytes, path: str = "") -> Recorded:
        requests.count()
        return answer_from(recording, body, path, _show)

    async def answer(request: web.Request) -> web.StreamResponse:
        item = find(await request.read(), request.path_qs)
        return web.Response(status=item.status, body=item.answer, content_type=media_type_of(item.answer))

    if "http" in spec.traits:
        await _serve_http(port, answer, requests.over)
        return
    try:
        print_line(f"listening on 127.0.0.1:{port}", err=True)
        await serve_framed(config, registry, spec, port, RecordedAnswers(recording, find), requests.over)
    except OSError as error:
        raise CommandError(f"cannot listen on port {port}: {error.strerror}", 2) from error


async def _serve_script(port: int, script: tuple[str, ...], reply: str, count: int | None) -> None:
    answers = AnswerScript(SystemClock(), script)
    requests = Countdown(count)

    async def answer(request: web.Request) -> web.StreamResponse:
        body = (await request.read()).decode(errors="replace").rstrip()
        scripted = str(answers.next_answer())
        print_line(f"{scripted:<20} {request.method} {request.path_qs}  {body}")
        requests.count()
        return await _scripted_response(request, scripted, reply)

    await _serve_http(port, answer, requests.over)


async def _serve_http(
    port: int, answer: Callable[[web.Request], Awaitable[web.StreamResponse]], over: asyncio.Event
) -> None:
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
        return web.Response()  # the connection is closed, so this response is never sent
    status = 200 if word == "ok" else int(word)
    name, _, value = rest.partition("=")
    headers = {name: value} if name else {}
    return web.Response(
        status=status, text=reply if status < 300 else "", headers=headers, content_type=media_type_of(reply.encode())
    )
