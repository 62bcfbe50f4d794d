"""Builds the delivery that an adapter gets from its row in the store. Addresses come from the current configuration,
values from the plan of the message."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from esb.config.model import TargetSpec
from esb.expressions import TemplateProgram
from esb.message.exchange import Exchange
from esb.message.message import Delivery
from esb.plugin.option_types import QUOTING
from esb.routing.compiled_route import fill_template, iter_templates
from esb.store import Store
from esb.store.records import StoredDelivery

_UNTRACED: Mapping[str, str] = {}


class NeedsAttention(Exception):
    """The delivery is parked without an attempt. The text has the reason."""


def compile_templates(
    spec: TargetSpec, compile_template: Callable[[str], TemplateProgram]
) -> dict[str, tuple[TemplateProgram, str | None]]:
    """The compiled templates in the options of a target, with the way in which values are escaped."""
    return {path: (compile_template(text), QUOTING[type(text)]) for path, text in iter_templates(spec.options)}


class DeliveryBuilder:
    """Builds the deliveries of one target. `programs` are the templates in its options. The main option is the
    address of each attempt, unless the adapter tells another."""

    def __init__(
        self, spec: TargetSpec, programs: Mapping[str, tuple[TemplateProgram, str | None]], store: Store
    ) -> None:
        self._store = store
        self._kind, self._main = spec.component.name, spec.component.main or ""
        main = getattr(spec.options, self._main, "")
        self._address = main if isinstance(main, str) else ""
        self._constants = {
            path: program.constant for path, (program, _) in programs.items() if program.constant is not None
        }
        self._templates = {path: item for path, item in programs.items() if item[0].constant is None}

    def build(self, row: StoredDelivery) -> Delivery:
        """The delivery with the current address of its target. Raises NeedsAttention when the address needs a value
        that was not planned."""
        store = self._store
        body_id = row.body_id
        values = self._values(row)
        row.exchange = exchange = Exchange(f"{self._kind} {values.get(self._main, self._address)}")
        return Delivery(
            id=row.id,
            message_id=row.uid,
            route=row.route,
            target=row.target,
            attempt=row.attempts + 1,
            maybe_sent=row.maybe_sent or row.maybe_received,
            replayed=row.round > 0 or row.made == "replay",
            created=row.accepted_at,
            headers=row.headers,
            size=row.size,
            media_type=row.media,
            head=row.head,
            values=values,
            exchange=exchange,
            trace_headers=row.trace_headers or _UNTRACED,
            content=row.content,
            load=None if row.content is not None else (lambda: store.read_body(body_id)),
            stream=None if row.content is not None else (lambda: store.stream_body(body_id)),
        )

    def _values(self, row: StoredDelivery) -> Mapping[str, str]:
        if not self._templates:
            return self._constants
        values = dict(self._constants)
        for path, (program, quote) in self._templates.items():
            try:
                values[path] = fill_template(program, quote, row.values)
            except KeyError as error:
                raise NeedsAttention(
                    f"no-value: {path} asks for {{{error.args[0]}}}, which this message was not planned with"
                ) from error
        return values
