"""The target `run`: runs a program for each delivery; its exit code decides the outcome."""

import asyncio
import sys
from collections.abc import AsyncIterator, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext
from functools import partial
from typing import Any, Final, Literal

from esb_plugins.adapters.command.process import (
    ProgramKilled,
    ProgramLimits,
    build_argv,
    check_exit_codes,
    check_program,
    redact_stderr,
    run_program,
)
from msgspec import Struct

from esb import (
    Component,
    Context,
    Delivery,
    DeliveryError,
    MaybeSent,
    Reach,
    Receipt,
    Rejected,
    Reply,
    Sample,
    Script,
    Secret,
    Size,
    Template,
    Throttled,
    Unauthorized,
    Unavailable,
    serve_streams,
)

_PROGRAM: Final = """
import os, socket, sys
with socket.create_connection(sys.argv[1].split(":")) as peer:
    peer.sendall(sys.stdin.buffer.read())
    peer.shutdown(socket.SHUT_WR)
    print("logged in with", os.environ["PASSWORD"], file=sys.stderr)
    code = peer.recv(1)
sys.exit(code[0]) if code else os.kill(os.getpid(), 9)
"""
"""Passes its input to the peer, and ends with the exit code that it gets. Without one it is killed."""
_CODE_OF_MOVE: Final = frozendict({"yes": b"\0", "no": b"\1", "later": bytes([75]), "close": b""})

OutcomeClass = Literal["delivered", "transient", "throttled", "auth", "permanent", "unknown"]
_ERROR_TYPES: Final[Mapping[str, type[DeliveryError]]] = frozendict(
    transient=Unavailable,
    throttled=Throttled,
    auth=Unauthorized,
    permanent=Rejected,
    unknown=MaybeSent,
)
_DEFAULT_EXIT_CODES: Final[Mapping[str, OutcomeClass]] = frozendict({"0": "delivered", "75": "transient", "77": "auth"})
"""The meaning of exit codes in sysexits.h: 75 is a temporary failure, 77 a missing permission."""


@asynccontextmanager
async def target_peer(script: Script) -> AsyncIterator[Mapping[str, Any]]:
    """A stand-in for the program of the target `run`, for `esb plugin check`. It ends as the script says."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if message := await reader.read():
            if (move := script.receive(message)) == "silence":
                await asyncio.Event().wait()
            writer.write(_CODE_OF_MOVE[move])

    async with serve_streams(serve) as address:
        yield {"run": [sys.executable, "-IS", "-c", _PROGRAM, address], "secrets": {"PASSWORD": "secret:legacy"}}


class RunTarget(Struct, frozen=True, forbid_unknown_fields=True):
    """The options of the target `run`.

    `run` is the program with its arguments. It reads the body from its standard input. `exit` gives exit codes a
    meaning. The environment has only `env` and `secrets`. `max_output` limits the size of the output.
    """

    run: tuple[Template, ...]
    exit: dict[str, OutcomeClass] = {}
    env: dict[str, Template] = {}
    secrets: dict[str, Secret] = {}
    media: str = "text/plain"
    max_output: Size = Size(1_000_000)


class CommandRunner:
    """Delivers by running the program, in a thread. Its time limit is slightly shorter than the target's timeout, at
    which the core cancels the delivery, so that standard error can still be reported."""

    def __init__(self, options: RunTarget, context: Context) -> None:
        self._options = options
        self._context = context
        seconds = max(context.timeout * 0.95, context.timeout - 0.5)
        self._limits = ProgramLimits(seconds, int(options.max_output), context.stopping)

    async def deliver(self, delivery: Delivery) -> Receipt:
        """Returns when the exit code means "delivered". Raises the DeliveryError of any other outcome."""
        options = self._options
        values = delivery.values
        secrets = {name: self._context.secret(reference) for name, reference in options.secrets.items()}
        environment = {name: values.get(f"env.{name}", text) for name, text in options.env.items()} | secrets
        if self._context.id_header:
            environment[self._context.id_header] = delivery.id
        arguments = [values.get(f"run.{at}", text) for at, text in enumerate(options.run)]
        delivery.exchange.request(" ".join(arguments), environment, logins=secrets)
        try:
            argv = build_argv(self._context.folder, options.run, arguments)
            result = run_program(argv, await delivery.body(), environment, self._limits)
        except ValueError as error:
            raise Rejected(f"{options.run[0]} cannot be run: {error}") from error
        except OSError as error:
            raise Unavailable(f"{options.run[0]} cannot be run: {error.strerror or error}") from error
        except ProgramKilled as killed:
            reason = f"{options.run[0]}: {killed}"
            code = "D451" if killed.timed_out else None
            raise MaybeSent(reason, evidence=redact_stderr(killed.stderr, secrets), code=code) from None
        delivery.exchange.response(result.code, result.output)
        outcome = self._classify(result.code)
        if outcome != "delivered":
            reason = (
                f"{options.run[0]} ended with {result.code}"
                if result.code >= 0
                else f"signal {-result.code} ended {options.run[0]}"
            )
            raise _ERROR_TYPES[outcome](reason, evidence=redact_stderr(result.stderr, secrets))
        note = redact_stderr(result.stderr, secrets)[:1000]
        return Receipt(note=note, reply=Reply(body=result.output, media_type=options.media))

    def _classify(self, code: int) -> OutcomeClass:
        """Returns the outcome for an exit code. After a signal it is unknown how much the program has done."""
        if code < 0:
            return "unknown"
        return self._options.exit.get(str(code)) or _DEFAULT_EXIT_CODES.get(str(code), "permanent")


def check_options(options: RunTarget) -> None:
    """Raises OptionError for an invalid program or exit code."""
    check_program(options.run)
    check_exit_codes(options.exit)


def open_target(options: RunTarget, context: Context) -> AbstractAsyncContextManager[CommandRunner]:
    check_options(options)
    return nullcontext(CommandRunner(options, context))


def _read_output(media: str, reply: Reply, delivery: Delivery) -> Receipt:
    """Treats the response that a test gives for this target as the output of the program.

    Raises Rejected for a status of 400 or more.
    """
    if reply.status >= 400:
        raise Rejected(f"status {reply.status}", evidence=reply.body)
    return Receipt(reply=Reply(status=reply.status, body=reply.body, media_type=media))


TARGET: Final = Component(
    kind="target",
    name="run",
    about="Runs a program for each delivery, with the body as its input",
    options=RunTarget,
    main="run",
    reach=lambda options: Reach(programs=options.run),
    reads_response=lambda options, context: partial(_read_output, options.media),
    open=open_target,
    trusted=True,
    check=check_options,
    blocking=True,
    concurrency=8,
    sample=Sample(
        body=b'{"id":"A-1"}',
        other=b'{"id":"A-2"}',
        media_type="application/json",
        target_peer=target_peer,
        moves=("yes", "no", "later", "silence", "close"),
    ),
    example='[target.legacy]\nrun = ["/usr/bin/legacy", "--in"]\ntimeout = "10s"\nexit = { 3 = "transient" }',
)
