"""The source and the target `serial`."""

from collections.abc import AsyncIterator, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any, Final

from esb_plugins.adapters.stream.astm.line import AstmTarget, Line, Peer
from esb_plugins.adapters.stream.astm.source import AstmSource, Limits
from esb_plugins.adapters.stream.framing import read_dialect, source_traits, target_traits
from esb_plugins.adapters.stream.line_options import LineOptions
from esb_plugins.adapters.stream.receiving import Intake
from esb_plugins.adapters.stream.sending import OnNak, StreamTarget
from esb_plugins.adapters.stream.tcp import SAMPLE_BODY
from msgspec.structs import replace
lazy from esb_plugins.adapters.stream.serial_line import SerialLine, check_device
lazy from esb_plugins.adapters.stream.serial_peers import source_peer, target_peer

from esb import (
    Component,
    ConnectionPool,
    Context,
    Duration,
    PoolOptions,
    Reach,
    Sample,
    Script,
    Size,
    Source,
    SourcePeer,
    dial_connections,
    dial_frames,
)

NEEDS: Final = {"serial_asyncio_fast": "serial"}
SOURCE_WAIT_S: Final = 5.0
"""The time for which a target waits until the source has opened their line."""


class SerialSourceOptions(LineOptions, frozen=True, kw_only=True):
    """The options of the source `serial`."""

    max_body: Size = Size(10_000_000)
    frame_timeout: Duration = Duration(30)


class SerialTargetOptions(LineOptions, frozen=True, kw_only=True):
    """The options of the target `serial`."""

    on_nak: OnNak = "retry"
    answer: bool = False
    max_reply: Size = Size(10_000_000)
    idle_timeout: Duration = Duration(300)

    def check(self) -> None:
        LineOptions.check(self)
        read_dialect(self.frame, self.ack, self.nak, answer=self.answer)


@asynccontextmanager
async def _open_source(options: SerialSourceOptions, context: Context) -> AsyncIterator[Source]:
    dialect = options.dialect()
    frames = replace(
        dialect.frames, limit=int(options.max_body), limit_option="max_body", patience=float(options.frame_timeout)
    )
    intake = Intake(dialect, context)
    async with SerialLine(options, frames, context.folder) as line:
        if dialect.astm:
            limits = Limits(int(options.max_body), float(options.frame_timeout), None, dialect.astm)
            shared = await Line.of(context, str(context.folder / options.device))
            yield AstmSource(partial(dial_connections, line.open, context), shared, limits, context)
        else:
            yield dial_frames(line.open, context, intake.handle, refuse=intake.refuse)


@asynccontextmanager
async def _open_pool(options: SerialTargetOptions, context: Context) -> AsyncIterator[ConnectionPool]:
    frames = replace(options.dialect().frames, limit=int(options.max_reply), limit_option="max_reply")
    single = PoolOptions(address=options.device, connections=1, idle_timeout=options.idle_timeout)
    async with (
        SerialLine(options, frames, context.folder) as line,
        ConnectionPool(single, frames, context, dial=line.open) as pool,
    ):
        yield pool


@asynccontextmanager
async def _open_target(options: SerialTargetOptions, context: Context) -> AsyncIterator[StreamTarget | AstmTarget]:
    if (dialect := options.dialect()).astm:
        shared = await Line.of(context, str(context.folder / options.device))
        async with SerialLine(options, dialect.frames, context.folder) as line:
            peer = Peer(options.device, line.open, SOURCE_WAIT_S, float(options.idle_timeout))
            async with AstmTarget(shared, peer, dialect.astm, options.on_nak, context) as target:
                yield target
        return
    async with _open_pool(options, context) as pool:
        yield StreamTarget(pool, options.dialect(), answer=options.answer, on_nak=options.on_nak)


async def _probe(options: SerialTargetOptions, context: Context) -> str:
    """Checks that the device exists and may be used.

    It does not open the line: the running target may have it, and some devices restart when it is opened.
    """
    return await context.thread(check_device, context.folder / options.device)  # type: ignore[no-any-return]


def _source_peer(folder: Path) -> AbstractAsyncContextManager[SourcePeer]:
    return source_peer()


def _target_peer(script: Script) -> AbstractAsyncContextManager[Mapping[str, Any]]:
    return target_peer(script)


SERIAL_SOURCE: Final = Component(
    kind="source",
    name="serial",
    about="Receives messages on a serial line",
    options=SerialSourceOptions,
    main="device",
    source_fields=lambda options: ["peer"],
    reach=lambda options: Reach(writes=[options.device]),
    locations=lambda options: (),  # the device gets what is written
    open=_open_source,
    trusted=True,
    check=SerialSourceOptions.check,
    exclusive_names=SerialSourceOptions.exclusive_names,
    needs=NEEDS,
    placement="one node",
    traits=source_traits,
    answers=True,
    example='from = { serial = "/dev/ttyS0", baud = 9600, frame = "crlf" }',
    sample=Sample(body=SAMPLE_BODY, source_peer=_source_peer, verdicts=("yes", "no"), keep_alive=b""),
)

SERIAL_TARGET: Final = Component(
    kind="target",
    name="serial",
    about="Sends messages over a serial line, and takes an acknowledgement or a reply",
    options=SerialTargetOptions,
    main="device",
    reach=lambda options: Reach(writes=[options.device]),
    locations=lambda options: (),  # the device gets what is written
    responds=lambda options: "yes" if options.answer else "no",
    response_hint="write answer = true",
    open=_open_target,
    trusted=True,
    check=SerialTargetOptions.check,
    exclusive_names=SerialTargetOptions.exclusive_names,
    probe=_probe,
    traits=target_traits,
    needs=NEEDS,
    example='[target.labels]\nserial = "/dev/ttyS1"\nframe = "stx-etx"\nack = "<ACK>"\nnak = "<NAK>"\norder_by = "all"',
    sample=Sample(body=SAMPLE_BODY, target_peer=_target_peer, moves=("yes", "no", "silence")),
)
