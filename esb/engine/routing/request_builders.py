"""Asks the targets with `Component.builds_request` for their requests. Lanes, dry runs and tests all ask here."""

import asyncio
import hashlib
import logging
from collections.abc import Callable, Iterable, Mapping
from functools import cached_property
from typing import Final

import msgspec
from msgspec.structs import replace

from esb.config.specs.targets import TargetSpec
from esb.engine.routing.compiled_route import fill_template
from esb.engine.routing.component_services import BusServices
from esb.engine.store.journeys import delivery_id
from esb.engine.store.records import NewDelivery
from esb.errors import EsbError
from esb.message.built_request import BuiltRequest
from esb.message.message import Delivery
from esb.plugin.component import takes_secrets
from esb.plugin.option_types import QUOTING, iter_templates
from esb.redaction import HIDDEN, is_login_header

log = logging.getLogger("esb.delivery")

MAX_BUILT_BYTES: Final = 1_000_000
"""A larger body is not given to a builder, and so is not stored a second time."""
MAX_INLINE_BYTES: Final = 16_000
"""A larger request is built in a thread."""
_OF_BATCH: Final = BuiltRequest(fields={"(body)": "shown as the route wrote it; the request of its batch is not kept"})


def builds_request(spec: TargetSpec | None) -> bool:
    """Whether a target builds its request with these options."""
    if spec is None or spec.component.builds_request is None:
        return False
    return spec.component.builds_request(spec.options) is not None


class RequestBuilder:
    """Builds the requests of one target for display and comparison. Nothing is sent, and no secret is read."""

    def __init__(self, spec: TargetSpec, services: BusServices) -> None:
        self._spec = spec
        self._context = services.context(spec, f"target.{spec.name}")
        templates = dict(iter_templates(spec.options))
        self._hidden = {
            path: HIDDEN
            for path, text in templates.items()
            if "secret:" in text and takes_secrets(spec.component, path)
        }
        self._templates = {
            path: (services.environment.compile_template(text), QUOTING[type(text)]) for path, text in templates.items()
        }
        self._has_warned = False

    @cached_property
    def _build(self) -> Callable[[Delivery], BuiltRequest]:
        declared = self._spec.component.builds_request
        make = None if declared is None else declared(self._spec.options)
        assert make is not None
        return make(self._spec.options, self._context)

    async def open(self) -> None:
        """Reads the files of the target when its adapter does, since they may change on the disk afterwards."""
        await asyncio.to_thread(getattr, self, "_build")

    def build(self, delivery: Delivery) -> BuiltRequest:
        """Builds the request that the target would send for a delivery, with its credentials hidden. Raises the error
        with which the target would refuse the delivery.
        """
        content = delivery.content if delivery.size <= MAX_BUILT_BYTES else None
        request = self._build(replace(delivery, content=content, values={**delivery.values, **self._hidden}))
        if request.main and request.main not in request.fields:
            raise KeyError(request.main)
        shown = msgspec.msgpack.encode((request.body, sorted(request.fields.items())))
        fields = {name: HIDDEN if is_login_header(name) else text for name, text in request.fields.items()}
        return replace(request, fields=fields, compared=hashlib.sha256(request.compared or shown).digest())

    def try_build(self, delivery: Delivery) -> BuiltRequest | None:
        """Builds the request for a delivery, or returns None if that fails. Only the adapter's own attempt decides the
        outcome of a delivery.
        """
        try:
            return self.build(delivery)
        except EsbError, UnicodeError:
            return None
        except Exception as error:
            if not self._has_warned:
                log.warning("%s: builds_request has failed with %s", self._context.name, type(error).__name__)
            self._has_warned = True
            return None

    def fill(self, planned: Mapping[str, str]) -> dict[str, str]:
        """Fills the target's templates with planned values, and returns them by option. Raises KeyError for a missing
        value.
        """
        return {path: fill_template(program, quote, planned) for path, (program, quote) in self._templates.items()}

    async def record(self, deliveries: Iterable[Delivery]) -> None:
        """Puts the request of each delivery into its exchange. A batch has none, as it contains other messages."""
        for delivery in deliveries:
            exchange = delivery.exchange
            if not exchange.is_recorded:
                continue
            if exchange.batch:
                exchange.built = _OF_BATCH
                continue
            content = await delivery.body() if delivery.size <= MAX_BUILT_BYTES else None
            loaded = replace(delivery, content=content)
            if self._spec.component.trusted and delivery.size <= MAX_INLINE_BYTES:
                exchange.built = self.try_build(loaded)
            else:
                exchange.built = await asyncio.to_thread(self.try_build, loaded)


class RequestBuilders:
    """The RequestBuilder of each target of a configuration, made at its first use. Without `services` no target has
    one.
    """

    def __init__(self, services: BusServices | None) -> None:
        self.services = services
        self._builders: dict[str, RequestBuilder | None] = {}

    def find(self, target: str) -> RequestBuilder | None:
        """Returns the builder of a target, or None for a target that just sends the body of its delivery."""
        if self.services is not None and target not in self._builders:
            spec = self.services.config.targets.get(target)
            self._builders[target] = RequestBuilder(spec, self.services) if spec and builds_request(spec) else None
        return self._builders.get(target)

    def of_planned(
        self, planned: NewDelivery, body: bytes, headers: Mapping[str, str], uid: str = ""
    ) -> BuiltRequest | None:
        """The request of a planned delivery, if it has one. `headers` and `uid` belong to its message."""
        builder = self.find(planned.target)
        if builder is None:
            return None
        try:
            values = builder.fill(planned.values)
        except KeyError:
            return None
        delivery = Delivery(
            id=delivery_id(uid, planned.target, planned.nr, 0),
            message_id=uid,
            route="",
            target=planned.target,
            headers=headers if planned.headers is None else planned.headers,
            size=len(body),
            media_type=planned.media,
            values=values,
            content=body,
        )
        return builder.try_build(delivery)
