"""Computes the keys and the turn that a route gives to a message, and to each of its parts."""

from collections.abc import Callable
from typing import Any

from esb.config.sections.part_keys import body_fields, has_order
from esb.engine.routing.compiled_route import CompiledRoute
from esb.engine.routing.message_keys import (
    SPLIT_HINT,
    fill_business_keys,
    fill_once,
    fill_part_key,
    fill_present_keys,
    fill_present_order_key,
    fill_turn,
    turn_of,
)
from esb.engine.routing.plan_context import PlanContext
from esb.engine.routing.step_runner import StepRunner
from esb.engine.store.outbox.facts import parts_line
from esb.engine.store.records import Turn
from esb.errors import MessageError
from esb.expressions.key_template import KeyTemplate
from esb.message.message import PROBE_HEADER, Message, MessageScope
from esb.message.values.filled_key import FilledKey


class RouteKeys:
    """Evaluates the options `once`, `keys` and `order_by` of one route.

    `of_whole` says whether a message has any of them, and `of_parts` whether its parts have."""

    def __init__(self, route: CompiledRoute, steps: StepRunner, scope: Callable[[Message], MessageScope]) -> None:
        self._route = route
        self._spec = route.spec
        self._steps = steps
        self._scope = scope
        self.of_whole = route.once is not None or bool(route.keys) or has_order(route.spec)
        self.of_parts = route.part_once is not None or bool(route.part_keys) or has_order(route.spec)
        has_parts = route.split_index is not None
        self._may_be_of_parts = [name for name, text in route.spec.keys.items() if has_parts and body_fields(text)]

    def fill_whole(self, message: Message, once: FilledKey | None, context: PlanContext) -> FilledKey | None:
        """Computes the keys of a whole message. Returns its idempotency key, and sets its business keys and its turn in
        the context.

        `once` is the key that the source has given. A missing field is bad data.
        """
        scope = self._scope(message)
        route = self._route
        hint = "" if route.split_index is None else SPLIT_HINT
        try:
            context.turn = self._turn_of_whole(message, context, hint=hint)
            if route.once is not None:
                once = fill_once(route.once, scope, hint)
            context.keys = fill_business_keys(route.keys, scope, hint)
        except MessageError as error:
            raise self._steps.bad_data_error(error) from error
        if self._may_be_of_parts:
            context.decisions.keys_of_parts = tuple(name for name in self._may_be_of_parts if name not in context.keys)
        return once

    def fill_failed(self, message: Message, context: PlanContext) -> None:
        """Sets the business keys and the turn of a whole message whose first steps have failed, if it has them."""
        route = self._route
        if route.keys:
            context.keys = fill_present_keys(route.keys, self._scope(message))
        if route.order_by is None or context.turn is not None or PROBE_HEADER in context.headers:
            return
        key = fill_present_order_key(route.order_by, self._scope(message))
        if key is not None:
            context.turn = turn_of(route.shared_line or self._spec.name, key, self._spec)

    def fill_part(self, part: Message, fields: dict[str, Any], context: PlanContext) -> None:
        """Computes the business keys, the idempotency key and the `order_by` key of one part of a split message.

        The first two go into the `fields` of its record, and the last becomes `context.turn`. Raises MessageError. The
        business keys that could be computed are added even then.
        """
        if self._route.part_keys:
            try:
                fields["keys"] = fill_business_keys(self._route.part_keys, self._scope(part))
            except MessageError:
                fields["keys"] = fill_present_keys(self._route.part_keys, self._scope(part))
                raise
        if names := context.decisions.keys_of_parts:
            templates = {name: template for name, template in self._route.keys.items() if name in names}
            fields["keys"] = {**fill_present_keys(templates, self._scope(part)), **fields.get("keys", {})}
        if self._route.part_once is not None and PROBE_HEADER not in part.headers:
            fields["part_key"] = fill_part_key(self._route.part_once, part, self._scope(part), self._spec)
        context.turn = self._turn_of_part(part, context)

    def _turn_of_part(self, part: Message, context: PlanContext) -> Turn | None:
        """Returns the position of a part in the order of its key, or None if the route keeps no order.

        Parts without a key of their own follow each other within the turn of their message. Raises MessageError.
        """
        line = parts_line(self._spec.name)
        template = self._route.part_order_by
        if template is not None:
            return self._fill_turn(self._route.shared_line or line, template, part, context)
        if self._route.order_by is None:
            return None
        parent_uid, _, _ = context.position
        return Turn(f"{line} of", key=parent_uid or "", mode=self._spec.when_stuck)

    def _turn_of_whole(self, message: Message, context: PlanContext, hint: str) -> Turn | None:
        """Evaluates `order_by` for a message before any split, and returns its request for a place in that key's queue,
        or None if it need not wait.

        Where only parts have keys, their messages must come to the split in order. Raises MessageError.
        """
        route = self._route
        if route.order_by is not None:
            return self._fill_turn(route.shared_line or self._spec.name, route.order_by, message, context, hint=hint)
        waits_before_split = route.part_order_by is not None and route.stops[0] != route.split_index
        return Turn(f"{self._spec.name} split", key="", mode="split") if waits_before_split else None

    def _fill_turn(
        self, line: str, template: KeyTemplate, message: Message, context: PlanContext, hint: str = ""
    ) -> Turn | None:
        """Computes the `order_by` key of a message, informs the listener, and returns its entry for the queue `line`.

        Returns None for a test message, which must not hold up real ones, and for one without any value of a key
        that esb has chosen. Such messages have nothing in common, and may be for other targets.
        """
        try:
            turn = fill_turn(line, template, self._scope(message), route=self._spec, hint=hint)
        except MessageError:
            if self._spec.has_kept_order:
                return None  # a target that needs the key refuses the message itself
            raise
        if context.listener is not None:
            context.listener.on_turn(message, template.text, turn.key)
        has_no_order = self._spec.has_kept_order and template.has_no_values(turn.key)
        return None if has_no_order or PROBE_HEADER in context.headers else turn
