"""The form in which a plan comes back from a pool process: a model that alike plans share, and its own fields.

Pickle sends a model once for each question. Whole plans would take the bus as long as planning small messages itself.
"""

from collections.abc import Mapping, Sequence
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import replace

from esb.engine.routing.planner import Plan
from esb.engine.store.records import BusinessKeys, NewBody, NewDelivery, NewMessage
from esb.message.bus_state import NeedsBus
from esb.message.message import Message
from esb.message.values.filled_key import FilledKey
from esb.plugin.sources import Version

_NO_BODY: Final = NewBody()

DeliveryFields = tuple[int | None, Mapping[str, str], Mapping[str, str] | None, str | None]
"""The index of a delivery's body, its values, its headers and its order key."""


class PlanModel(Struct, frozen=True):
    """What alike plans have in common, with the effects that planning each would have had in the bus."""

    message: NewMessage
    """It lacks the fields of `PooledPlan`, and the received body, which the bus still has."""
    bodies: Sequence[NewBody]
    """Those that were made for the deliveries, without their bytes."""
    version: Version | None
    counts: Mapping[str, Any]
    """By the names of `find_tallies`."""
    hidden_secrets: frozenset[str]


class PooledPlan(Struct, frozen=True):
    """The plan of one message: its model, and the fields in which alike messages differ."""

    model: PlanModel
    uid: str
    key: FilledKey | None
    business_keys: BusinessKeys
    headers: Mapping[str, str] | None
    source: Mapping[str, Any] | None
    """This and `headers` are None if they are those of the request."""
    contents: Sequence[bytes]
    """The bytes for the bodies of the model."""
    deliveries: Sequence[DeliveryFields]
    used_s: float

    def restore(self, message: Message, body: NewBody) -> Plan:
        """Returns the whole plan, for the message and the body of the request."""
        model = self.model
        bodies = [
            replace(empty, data=content, size=len(content))
            for empty, content in zip(model.bodies, self.contents, strict=True)
        ]
        deliveries = []
        for common, (index, values, headers, order_key) in zip(model.message.deliveries, self.deliveries, strict=True):
            own = None if index is None else bodies[index]  # the store makes one row for each object
            deliveries.append(replace(common, body=own, values=values, headers=headers, order_key=order_key))
        whole = replace(
            model.message,
            uid=self.uid,
            body=body,
            headers=message.headers if self.headers is None else self.headers,
            source=message.source if self.source is None else self.source,
            keys=self.business_keys,
            deliveries=deliveries,
        )
        return Plan(whole, self.key, model.version)


class PlanModels:
    """Divides the plans of one question into models and their own fields.

    A plan that differs in any other field, such as a due time, gets its own model.
    """

    def __init__(self, hidden_secrets: frozenset[str]) -> None:
        self._hidden_secrets = hidden_secrets
        self._by_trace: dict[bytes, PlanModel] = {}

    def divide(self, plan: Plan, message: Message, counts: Mapping[str, Any], used_s: float) -> PooledPlan:
        """Returns the plan of `message` as the bus gets it. Raises NeedsBus if it could not be restored."""
        whole = plan.message
        bodies, fields = _list_own_fields(whole.deliveries)
        deliveries = [replace(one, body=None, values={}, headers=None, order_key=None) for one in whole.deliveries]
        model = PlanModel(
            message=replace(whole, uid="", body=_NO_BODY, headers={}, source={}, keys={}, deliveries=deliveries),
            bodies=[replace(body, data=None, size=0) for body in bodies],
            version=plan.version,
            counts=counts,
            hidden_secrets=self._hidden_secrets,
        )
        if self._by_trace.get(whole.trace) != model:
            self._by_trace[whole.trace] = model
        return PooledPlan(
            model=self._by_trace[whole.trace],
            uid=whole.uid,
            key=plan.key,
            business_keys=whole.keys,
            headers=None if whole.headers is message.headers else whole.headers,
            source=None if whole.source is message.source else whole.source,
            contents=[_content_of(body) for body in bodies],
            deliveries=fields,
            used_s=used_s,
        )


def _list_own_fields(deliveries: Sequence[NewDelivery]) -> tuple[list[NewBody], list[DeliveryFields]]:
    """Returns the bodies of the deliveries, a shared one only once, and the fields that no model has."""
    bodies: list[NewBody] = []
    indexes: dict[int, int] = {}
    fields: list[DeliveryFields] = []
    for delivery in deliveries:
        body = delivery.body
        if body is not None and id(body) not in indexes:
            indexes[id(body)] = len(bodies)
            bodies.append(body)
        fields.append((indexes.get(id(body)), delivery.values, delivery.headers, delivery.order_key))
    return bodies, fields


def _content_of(body: NewBody) -> bytes:
    if body.data is None or body.size != len(body.data):
        raise NeedsBus
    return body.data
