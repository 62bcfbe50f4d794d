"""The source and the target `tcp`."""

from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any, Final

from esb_plugins.adapters.stream.astm.line import AstmTarget, Line, Peer
from esb_plugins.adapters.stream.astm.source import AstmSource, Limits
from esb_plugins.adapters.stream.framing import Frame, FrameName, is_astm, read_dialect, source_traits, target_traits
from esb_plugins.adapters.stream.receiving import Intake
from esb_plugins.adapters.stream.sending import OnNak, StreamTarget

from esb import (
    Component,
    ConnectionPool,
    Context,
    Frames,
    Location,
    OptionError,
    PoolOptions,
    PortOptions,
    Remote,
    Sample,
    Script,
    Source,
    SourcePeer,
    connect,
    framed_source_peer,
    framed_target_peer,
    serve_connections,
    serve_frames,
)

SAMPLE_BODY: Final = b"ST,GS,+0012.50kg"
SAMPLE_FRAMES: Final = Frames(start=b"\x02", end=b"\x03")
SAMPLE_OPTIONS: Final = frozendict({"frame": "stx-etx", "ack": "<STX>yes<ETX>", "nak": "<STX>no<ETX>"})


class TcpSourceOptions(PortOptions, frozen=True, kw_only=True):
    """The options of the source `tcp`."""

    frame: Frame | FrameName | None = None
    ack: str = ""
    nak: str = ""

    def check(self) -> None:
        PortOptions.check(self)
        read_dialect(self.frame, self.ack, self.nak)

    def single_node(self) -> bool:
        """Whether only one node may run the source: when it dials, and with ASTM.

        One process has the unfinished messages of an analyser, and the connection for its orders.
        """
        return self.dial or is_astm(self.frame)


class TcpTargetOptions(PoolOptions, frozen=True, kw_only=True):
    """The options of the target `tcp`."""

    connections: int = 1
    frame: Frame | FrameName | None = None
    ack: str = ""
    nak: str = ""
    on_nak: OnNak = "retry"
    answer: bool = False
    dial: bool = True

    def calls(self, context: Context) -> list[Remote]:
        """Returns the hosts that the target connects to.

        Without `dial` it uses the connection that the analyser has opened to a source.
        """
        return PoolOptions.calls(self, context) if self.dial else []

    def check(self) -> None:
        if self.dial:
            PoolOptions.check(self)
        elif not is_astm(self.frame) or self.tls is not None:
            raise OptionError(
                "dial", 'dial = false needs frame = "astm", and takes tls from the source', "leave it out"
            )
        dialect = read_dialect(self.frame, self.ack, self.nak, answer=self.answer)
        if dialect.ends_with_connection and self.tls is not None and (self.answer or self.ack):
            text = "over TLS no answer can follow a message that ends with its connection"
            raise OptionError("tls", text, 'write a frame, for example frame = "stx-etx"')


@asynccontextmanager
async def _open_source(options: TcpSourceOptions, context: Context) -> AsyncIterator[Source]:
    dialect = read_dialect(options.frame, options.ack, options.nak)
    if dialect.astm:
        limits = Limits(int(options.max_body), float(options.frame_timeout), options.idle_timeout, dialect.astm)
        if options.listener is not None:
            found = context.listener(options.listener)
            limits = Limits(int(found.max_body), float(found.body_timeout), found.idle_timeout, dialect.astm)
        yield AstmSource(partial(serve_connections, options, context), await _line(options, context), limits, context)
    else:
        intake = Intake(dialect, context)
        yield serve_frames(options, dialect.frames, context, intake.handle, intake.refuse)


async def _line(options: TcpSourceOptions | TcpTargetOptions, context: Context) -> Line:
    return await Line.of(context, f"{'to' if options.dial else 'at'} {options.address}")


@asynccontextmanager
async def _open_target(options: TcpTargetOptions, context: Context) -> AsyncIterator[StreamTarget | AstmTarget]:
    dialect = read_dialect(options.frame, options.ack, options.nak)
    if dialect.astm:
        seconds = float(options.connect)
        dial = partial(
            connect, options.address, dialect.frames, tls=options.tls, folder=context.folder, seconds=seconds
        )
        peer = Peer(options.address, dial if options.dial else None, seconds, float(options.idle_timeout))
        async with AstmTarget(await _line(options, context), peer, dialect.astm, options.on_nak, context) as target:
            yield target
        return
    async with ConnectionPool(options, dialect.frames, context) as pool:
        yield StreamTarget(pool, dialect, answer=options.answer, on_nak=options.on_nak)


async def _probe(options: TcpTargetOptions, context: Context) -> str:
    """Tests the connection to the peer, or describes the connection that the target shares with a source.

    A second connection could end that of the source, so none is opened for a shared line.
    """
    if is_astm(options.frame):
        line = await _line(options, context)
        if line.has_source or not options.dial:
            return (
                f"{line.links[-1].connection.peer} is connected" if line.links else "it uses the connection of a source"
            )
    async with ConnectionPool(options, Frames(), context) as pool:
        return await pool.probe()


@asynccontextmanager
async def _source_peer(folder: Path) -> AsyncIterator[SourcePeer]:
    start = framed_source_peer("tcp", SAMPLE_FRAMES, lambda answer: "yes" if answer == b"yes" else "no")
    async with start(folder) as peer:
        yield SourcePeer({**peer.options, **SAMPLE_OPTIONS}, peer.send)


@asynccontextmanager
async def _target_peer(script: Script) -> AsyncIterator[Mapping[str, Any]]:
    async with framed_target_peer("tcp", SAMPLE_FRAMES, lambda message, move: move.encode())(script) as options:
        yield {**options, **SAMPLE_OPTIONS, "on_nak": "reject"}


TCP_SOURCE: Final = Component(
    kind="source",
    name="tcp",
    about="Receives messages on a TCP port, or from a device that it connects to",
    options=TcpSourceOptions,
    main="address",
    source_fields=lambda options: ["peer"],
    open=_open_source,
    trusted=True,
    check=TcpSourceOptions.check,
    calls=TcpSourceOptions.calls,
    locations=lambda options: [] if options.dial else [Location(options.address)],
    exclusive_names=TcpSourceOptions.exclusive_names,
    single_node=TcpSourceOptions.single_node,
    traits=source_traits,
    answers=True,
    example='from = { tcp = "127.0.0.1:4001", frame = "stx-etx", ack = "<ACK>", nak = "<NAK>" }',
    sample=Sample(body=SAMPLE_BODY, source_peer=_source_peer, verdicts=("yes", "no"), keep_alive=b""),
)

TCP_TARGET: Final = Component(
    kind="target",
    name="tcp",
    about="Sends messages over TCP, and takes an acknowledgement or a reply",
    options=TcpTargetOptions,
    main="address",
    responds=lambda options: "yes" if options.answer else "no",
    response_hint="write answer = true",
    open=_open_target,
    trusted=True,
    check=TcpTargetOptions.check,
    calls=TcpTargetOptions.calls,
    locations=lambda options: [Location(options.address)] if options.dial else [],
    probe=_probe,
    traits=target_traits,
    example="""[target.host]
tcp = "host.example.org:4001"
frame = "stx-etx"
ack = "<ACK>"
nak = "<NAK>"
order_by = "all\"""",
    sample=Sample(body=SAMPLE_BODY, target_peer=_target_peer, moves=("yes", "no", "silence", "close", "late")),
)
