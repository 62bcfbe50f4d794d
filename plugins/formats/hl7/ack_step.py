"""The step `hl7_ack`: makes the acknowledgement of a message the reply to its sender."""

import re
from collections.abc import Mapping, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from typing import Final

from esb_plugins.formats.hl7.acknowledgements import CODES, acknowledge
from esb_plugins.formats.hl7.headers import Header, control_id_of
from msgspec import Struct

from esb import (
    Component,
    Context,
    EncodeError,
    Message,
    OptionError,
    ReplyMark,
    StepEffect,
    Template,
    quoted,
)

_PATH: Final = re.compile(r"([A-Z][A-Z0-9]{2})[-.]([1-9][0-9]?)(?:[-.]([1-9][0-9]?))?")


class AckOptions(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """`text` is MSA-3. `fields` has further texts by path, such as `MSH.3` or `ERR.3.1`."""

    code: Template
    text: Template | None = None
    fields: Mapping[str, Template] = {}

    def check(self) -> None:
        if "{" not in self.code and self.code not in CODES:
            raise OptionError("code", f'"{self.code}" is no acknowledgement code', f"write one of {', '.join(CODES)}")
        for path in self.fields:
            found = _PATH.fullmatch(path)
            if found is None or (found[1] == "MSH" and int(found[2]) < 3):
                raise OptionError("fields", f'"{path}" cannot be set', 'write for example "MSH.3" or "ERR.3.1"')


class Ack:
    """The step `hl7_ack`: builds an HL7 acknowledgement, and makes it the reply to the sender.

    It answers the message as it was received, whatever the steps before have changed.
    """

    def __init__(self, options: AckOptions, context: Context) -> None:
        texts = {**({} if options.text is None else {"MSA.3": options.text}), **options.fields}
        self._code = context.template(options.code)
        self._fields = [(re.split("[-.]", path), context.template(text)) for path, text in texts.items()]

    def apply(self, message: Message) -> Sequence[Message]:
        header = Header.read(message.raw or message.written())
        code = str(self._code.fill(message))
        if code not in CODES:
            raise EncodeError(f"the code must be one of {', '.join(CODES)}, not {quoted(code, 40)}")
        usual = acknowledge(header, code, message.accepted_at, control_id=control_id_of(message.uid))
        lines = (line.split(header.separators.field) for line in usual.decode("latin-1").split("\r")[:-1])
        segments = {fields[0]: fields for fields in lines}
        for (name, *numbers), text in self._fields:
            value = text.fill(message)
            _set(segments.setdefault(name, [name]), [int(number) for number in numbers], value, header)
        answer = b"".join(header.line(*fields) for fields in segments.values())
        return message, message.with_(body=answer, tree=None, media_type=Header.MEDIA_TYPE, aside=ReplyMark(200, None))

    def explain_result(self, message: Message) -> str:
        """Describes the reply, for `esb explain`."""
        return f"the sender gets the acknowledgement {self._code.fill(message)}"


def _set(fields: list[str], numbers: list[int], value: object, header: Header) -> None:
    """Sets a field or a component. A copied field keeps its components."""
    at = numbers[0] - (fields[0] == "MSH")
    text = header.written(value)
    fields += [""] * (at + 1 - len(fields))
    if len(numbers) == 2:
        marks = header.separators
        parts = fields[at].split(marks.component)
        parts += [""] * (numbers[1] - len(parts))
        parts[numbers[1] - 1] = text.replace(marks.component, marks.subcomponent)
        text = marks.component.join(parts)
    fields[at] = text


def _open(options: AckOptions, context: Context) -> AbstractAsyncContextManager[Ack]:
    return nullcontext(Ack(options, context))


ACK_STEP: Final = Component(
    kind="step",
    name="hl7_ack",
    about="Replies to the sender of an HL7 message with an acknowledgement of your own",
    options=AckOptions,
    main="code",
    open=_open,
    trusted=True,
    check=AckOptions.check,
    effect=lambda options: StepEffect(body="same", replies_to="sender"),
    example="""[target.lab]
file = "lab"

[route.admissions]
from = { mllp = "127.0.0.1:2575", reply = "from:route:admissions" }
do = [{ hl7_ack = "CA", text = "stored as {message.id}" }]
to = ["lab"]""",
)
