"""A Context with small services behind it, and an `accept` that remembers: for tests of one plugin without a bus."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import msgspec
from msgspec import Struct
from support.skipping_clock import SkippingClock

from esb.clock import Clock, SystemClock
from esb.config.specs.bus import Listener
from esb.errors import OptionError, SecretMissing
from esb.expressions import Environment
from esb.network.callers.gate import Gate
from esb.plugin.component import Component
from esb.plugin.context import Auth, Context
from esb.plugin.option_types import decode_option
from esb.plugin.sources import Accepted, Incoming, Source


class FakeProgram:
    """An expression of a test: its text, and the function that stands for it."""

    def __init__(self, text: str, evaluate: Callable[[Any], Any]) -> None:
        self.text = text
        self.evaluate = self.truth = evaluate

    def reads(self, variable: str, /) -> bool:
        return Environment().compile(self.text).reads(variable)


class FakeServices:
    """Minimal services of a bus for its components.

    `expressions` maps a text to its function. `codecs` and `resources` hold ready objects by name.
    """

    def __init__(
        self,
        *,
        folder: Path = Path(),
        listeners: Mapping[str, Any] | None = None,
        secrets: Mapping[str, str] | None = None,
        expressions: Mapping[str, Callable[[Any], Any]] | None = None,
        codecs: Mapping[str, Any] | None = None,
    ) -> None:
        self.folder = folder
        self.listeners = dict(listeners or {})
        self.secrets = dict(secrets or {})
        self.expressions = dict(expressions or {})
        self.codecs = dict(codecs or {})
        self.refused: list[Any] = []
        self.cursors: dict[tuple[str, str], bytes] = {}
        self.healths: list[tuple[str, str, str]] = []
        self.open_connections = 0
        self.stack = AsyncExitStack()
        self.gate = Gate(SkippingClock())
        self.authenticate, self.report_login = self.gate.admit, self.gate.report_login
        self._shared: dict[object, Any] = {}

    async def __aenter__(self) -> FakeServices:
        return self

    async def __aexit__(self, *error: object) -> None:
        await self.stack.aclose()

    def expression(self, text: str, /) -> FakeProgram:
        if text not in self.expressions:
            raise OptionError("", f"the test knows no expression {text}", offset=0)
        return FakeProgram(text, self.expressions[text])

    def template(self, text: str, /) -> Any:
        raise OptionError("", "the test knows no templates")

    def secret(self, reference: str, /) -> str:
        try:
            return self.secrets[reference.removeprefix("secret:")]
        except KeyError:
            raise SecretMissing(f"no secret {reference}") from None

    def codec(self, name: str, options: Mapping[str, Any], /) -> Any:
        return self.codecs[name]

    def contract(self, name: str, /) -> Any:
        raise OptionError("", f"no contract {name}")

    def mapping(self, name: str, each: str | None = None, by: Any = (), /) -> Any:
        raise OptionError("", f"no map {name}")

    def lookup(self, name: str, /, *columns: str) -> Any:
        raise OptionError("", f"no lookup {name}")

    def decision(self, name: str, /, *columns: str) -> Any:
        raise OptionError("", f"no decision table {name}")

    def resource(self, path: str, /) -> Path:
        return self.folder / path

    def listener(self, name: str, /) -> Any:
        if name not in self.listeners:
            raise OptionError("listener", f'no listener named "{name}"')
        return self.listeners[name]

    def namespaces(self) -> Mapping[str, str]:
        return {}

    def health(self, component: str, state: str, reason: str, code: str = "", /) -> None:
        self.healths.append((component, state, reason))

    def count_connections(self, component: str, change: int, /) -> None:
        self.open_connections += change

    async def message_status(self, uid: str, /) -> Any:
        return None

    async def checkpoint(self, source: str, name: str, /) -> bytes | None:
        return self.cursors.get((source, name))

    async def save_checkpoint(self, source: str, checkpoint: bytes, /) -> None:
        self.cursors[source, ""] = checkpoint

    async def next_refused(self, source: str, returned: Any, /) -> Any:
        self.refused = [item for item in self.refused if item is not returned]
        return next(iter(self.refused), None)

    async def positions(self, source: str, /) -> Mapping[str, int]:
        return {}

    def body_reference(self, uid: str, data: bytes, /) -> str:
        return uid

    def load_body(self, reference: str, /) -> tuple[bytes, str] | None:
        return None

    async def shared(self, key: object, open: Callable[[], Any], /) -> Any:
        if key not in self._shared:
            self._shared[key] = await self.stack.enter_async_context(open())
        return self._shared[key]

    async def thread(self, call: Callable[..., Any], /, *arguments: Any) -> Any:
        return await asyncio.to_thread(call, *arguments)

    def waiting(self, seconds: float, /) -> contextlib.AbstractContextManager[None]:
        return contextlib.nullcontext()


def make_context(services: FakeServices, name: str = "route.orders", **fields: Any) -> Context:
    """A Context over these services; `fields` are the Context's own (clock, timeout, auth, id_header, ...)."""
    clock: Clock = fields.pop("clock", None) or SystemClock()
    auth: Auth | None = fields.pop("auth", None)
    return Context(name=name, folder=services.folder, services=services, clock=clock, auth=auth, **fields)


def options_of(component: Component[Any], **given: Any) -> Any:
    """The component's options as the configuration's loader makes them."""
    return msgspec.convert(given, component.options, dec_hook=decode_option)


class Taken(Struct, frozen=True):
    """A message that FakeAccept took, its body read."""

    body: bytes
    incoming: Incoming


class FakeAccept:
    """Takes messages as a bus does: the body is read, an id is given; or raises what `answers` holds next."""

    def __init__(self, answers: Sequence[Any] = ()) -> None:
        self.answers = list(answers)
        self.taken: list[Taken] = []
        self.arrived = asyncio.Event()
        self.hold: asyncio.Event | None = None
        self._reading = asyncio.Lock()

    async def __call__(self, message: Incoming, /) -> Accepted:
        body = message.body
        if isinstance(body, Path):
            async with self._reading:  # threads would end in any order
                data = await asyncio.to_thread(body.read_bytes)
        else:
            data = body if isinstance(body, bytes) else b"".join([chunk async for chunk in body])
        self.arrived.set()
        if self.hold is not None:
            await self.hold.wait()
        answer = self.answers.pop(0) if self.answers else None
        if isinstance(answer, BaseException):
            raise answer
        self.taken.append(Taken(data, message))
        if message.on_stored is not None:
            message.on_stored()
        return answer if isinstance(answer, Accepted) else Accepted(id=f"id-{len(self.taken)}")

    async def many(self, messages: Sequence[Incoming], /) -> Sequence[Accepted | Exception]:
        done = await asyncio.gather(*(self(message) for message in messages), return_exceptions=True)
        return [one for one in done if not isinstance(one, BaseException) or isinstance(one, Exception)]


@asynccontextmanager
async def running(source: Source, accept: Any) -> AsyncIterator[asyncio.Task[None]]:
    """The source runs inside the block and is cancelled after it; its own error comes out."""
    task = asyncio.ensure_future(source.run(accept))
    try:
        yield task
    finally:
        task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await task


def make_listener(bind: str = "127.0.0.1:0", **fields: Any) -> Listener:
    """`[listener.NAME]` as the loader makes it. By default the system picks the port."""
    return msgspec.convert({"bind": bind, **fields}, Listener, dec_hook=decode_option)
