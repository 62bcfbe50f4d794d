"""The step `python`: calls a function from a file in the plugin folder. No plugin is needed around it."""

import inspect
from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from typing import Any

from msgspec import Struct

from esb import Component, Context, Message, OptionError, Reach, hook


class PythonOptions(Struct, frozen=True, forbid_unknown_fields=True):
    """The options of the step `python`.

    `function` is `module:function`: a function in `module.py` in the folder of `[bus] plugins`.
    """

    function: str


class Python:
    """Calls a user's function with the message. The function returns a message or a list of messages.

    The function is foreign code: it gets a copy of the tree, and runs in a thread when it is marked as blocking.
    """

    foreign = True

    def __init__(self, function: Callable[[Message], Any]) -> None:
        self._function = function
        self.blocking = bool(getattr(function, "blocking", False))

    def apply(self, message: Message) -> Sequence[Message]:
        result = self._function(message)
        return (result,) if isinstance(result, Message) else result


def _open(options: PythonOptions, context: Context) -> AbstractAsyncContextManager[Python]:
    function = context.function(options.function)
    if inspect.iscoroutinefunction(function):
        hint = "write def, and @blocking over it where it waits"
        raise OptionError("function", f"{options.function} is an async function", hint, code="E387")
    return nullcontext(Python(function))


@hook
def esb_steps() -> Iterable[Component[Any]]:
    return [
        Component(
            kind="step",
            name="python",
            about="Calls a Python function from the folder of `[bus] plugins`.",
            options=PythonOptions,
            main="function",
            source_fields=lambda options: ["*"],
            reach=lambda options: Reach(python=[options.function]),
            open=_open,
            trusted=True,
            example='do = [{ read = "json" }, { python = "pricing:discount" }, { write = "json" }]',
        )
    ]
