"""A route that hides the field `email`, and a step that stands for a decryption."""

from collections.abc import Iterable, Sequence
from contextlib import nullcontext
from typing import Any

from msgspec import Struct

from esb import Component, Message, StepEffect, hook

CONFIG = """
esb = 2
[bus]
hide = ["email"]
[defaults]
owner = "tests@example.org"
[retry.once]
permanent = { attempts = 1 }
[target.customer]
file = "out"
name = "{body.to}"
retry = "once"
[map.letter]
to = "body.email"
[route.invoices]
from = { memory = "invoices" }
do = [{ read = "json" }, { map = "letter" }, { write = "json" }]
to = ["customer"]
"""


class Unwrapping:
    """A plugin with a step that stands for a decryption."""

    class Options(Struct, frozen=True, forbid_unknown_fields=True):
        form: str

    def apply(self, message: Message) -> Sequence[Message]:
        return [message.with_body(bytes.fromhex(message.body.decode()))]

    def unwrap(self, chunks: Iterable[bytes]) -> Iterable[bytes]:
        return [bytes.fromhex(b"".join(chunks).decode())]

    @staticmethod
    @hook
    def esb_steps() -> list[Component[Any]]:
        step = Component(
            kind="step", name="unwrap", about="Unwraps", options=Unwrapping.Options, main="form", example="",
            open=lambda options, context: nullcontext(Unwrapping()), effect=lambda options: StepEffect(body="unwrapped"),
        )  # fmt: skip
        return [step]
