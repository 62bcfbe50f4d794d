"""The target `counter`: responds with the next number of a counter of the bus."""

from collections.abc import Iterable
from contextlib import AbstractAsyncContextManager, nullcontext
from typing import Any

from msgspec import Struct

from esb import Component, Context, Delivery, Receipt, Reply, Template, hook


class CounterOptions(Struct, frozen=True, forbid_unknown_fields=True):
    """The options of the target `counter`.

    Requests with the same `per` get the same number of the counter `name`.
    """

    name: Template
    per: Template = Template("{message.id} {message.accepted}")


class CounterTarget:
    """Responds with the next number of a counter, as JSON. A test message gets 0."""

    def __init__(self, context: Context) -> None:
        self._context = context

    async def deliver(self, delivery: Delivery) -> Receipt | None:
        name = delivery.values["name"]
        number = 0 if delivery.probe else await self._context.next_number(name, delivery.values["per"])
        return Receipt(note=f"number {number}", reply=Reply(body=b"%d" % number, media_type="application/json"))


def _open(options: CounterOptions, context: Context) -> AbstractAsyncContextManager[CounterTarget]:
    return nullcontext(CounterTarget(context))


@hook
def esb_targets() -> Iterable[Component[Any]]:
    return [
        Component(
            kind="target",
            name="counter",
            about="Responds with the next number of a counter, for the step enrich",
            options=CounterOptions,
            main="name",
            open=_open,
            trusted=True,
            traits=lambda options: ("internal",),
            idempotent="yes",
            example='[target.invoice_number]\ncounter = "invoices"',
        )
    ]
