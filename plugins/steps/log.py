"""The step `log`: writes one line into the log and passes the message on unchanged."""

import logging
import re
from collections.abc import Iterable, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from typing import Any, Final, Literal

from msgspec import Struct

from esb import Component, Context, Message, OptionError, StepEffect, Template, Text, hook, is_secret, one_line

log = logging.getLogger("esb.steps")

MAX_LINE_CHARACTERS: Final = 400
"""Length limit of a log line."""

_LEVELS: Final = {"debug": logging.DEBUG, "info": logging.INFO, "warning": logging.WARNING, "error": logging.ERROR}
_PLACEHOLDER: Final = re.compile(r"\{([^{}]*)\}")


class LogOptions(Struct, frozen=True, forbid_unknown_fields=True):
    """The options of the step `log`."""

    text: Template
    level: Literal["debug", "info", "warning", "error"] = "info"


class Log:
    """Writes one log line for each message.

    Control characters are escaped, so that a message cannot forge log lines.
    """

    def __init__(self, text: Text, level: str) -> None:
        self._text = text
        self._level = _LEVELS[level]

    def apply(self, message: Message) -> Sequence[Message]:
        if log.isEnabledFor(self._level):
            trace = message.headers.get("traceparent", "")
            about = {"route": message.route, "message_id": message.uid, "traceparent": trace, "event": "step.log"}
            log.log(self._level, one_line(str(self._text.fill(message, "log")), MAX_LINE_CHARACTERS), extra=about)
        return (message,)


def _open(options: LogOptions, context: Context) -> AbstractAsyncContextManager[Log]:
    for expression in _PLACEHOLDER.findall(options.text):
        if is_secret(expression):
            raise OptionError(
                "text",
                f"{{{expression}}} would write a secret into the log",
                "log an id of the message instead",
                code="E237",
            )
    return nullcontext(Log(context.template(options.text), options.level))


@hook
def esb_steps() -> Iterable[Component[Any]]:
    return [
        Component(
            kind="step",
            name="log",
            about="Writes one line into the log.",
            options=LogOptions,
            main="text",
            open=_open,
            trusted=True,
            effect=lambda options: StepEffect(body="same", reads_only_options=True, only_logs=True),
            example='do = [{ read = "json" }, { log = "order {body.id}", level = "info" }]',
        )
    ]
