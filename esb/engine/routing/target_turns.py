"""Computes the place of a planned message in the order of its targets, for a route that has no `order_by` itself."""

from collections.abc import Callable

from esb.config.model import Config
from esb.config.sections.part_keys import find_split, has_order, part_order
from esb.config.specs.routes import TargetOrder
from esb.engine.routing.compiled_route import CompiledRoute, target_line_of
from esb.engine.routing.message_keys import fill_present_order_key
from esb.engine.routing.plan_context import PlanContext
from esb.engine.store.outbox.facts import LISTS_SUFFIX, Stage, is_target_line, lists_line, parts_line
from esb.engine.store.records import MessageKind, Turn
from esb.message.message import PROBE_HEADER, Message, MessageScope


def find_current_line(config: Config, route: str, line: str, is_part: bool) -> str:
    """Returns the line that this configuration gives to a stored message or part, which has its place in `line`."""
    spec = config.routes.get(route)
    if spec is None:
        return line
    order = config.target_orders.get(route)
    target_line = target_line_of(spec, order)
    if is_target_line(line) and line.endswith(LISTS_SUFFIX):
        return lists_line(target_line) if target_line else line
    own_line = parts_line(route) if is_part and part_order(spec) is not None else route
    if not (is_target_line(line) or line == own_line):
        return line
    may_have_parts = not is_part and find_split(spec) is not None  # in its own line they would wait for it
    if may_have_parts and line == own_line:
        return line
    return target_line if order is not None and order.is_direct else own_line


class TargetTurns:
    """Gives the messages of one route their `NewMessage.free_turn`."""

    def __init__(self, route: CompiledRoute, order: TargetOrder, scope: Callable[[Message], MessageScope]) -> None:
        self._order = order
        self._template = route.target_order_by
        self._scope = scope
        self._line = route.shared_line or route.spec.name
        self._of_list = Turn(lists_line(route.target_line), key="", mode="split")
        self._has_own_turns = has_order(route.spec)
        self._is_sorted = bool(route.stops) and route.split_index is None  # its messages have no order before that step

    def find(
        self, arrived: Message, made: MessageKind, context: PlanContext, *, stage: str, is_held: bool
    ) -> Turn | None:
        """Returns the turn of a message, or None if it neither waits for others nor lets them wait.

        `arrived` is the message as it was read. One that is about to be split may have any key.
        """
        if made in ("call", "tap") or PROBE_HEADER in context.headers:
            return None
        if stage:
            return self._of_list if Stage.parse(stage).kind == "split" else None
        if self._has_own_turns or (self._is_sorted and not context.first_step):
            return None
        sent = {item.target: item.order_key for item in context.deliveries if item.target in self._order.targets}
        blocking = self._order.blocking
        if not blocking and made == "part":
            return None  # its whole list has waited for the earlier messages
        is_missed = is_held and any(name not in sent for name in blocking)
        if not (sent or context.handed_over or is_missed):
            return None
        key = self._find_key(arrived, sent)
        if key is None:
            return None
        blocks = is_missed if is_held else bool(blocking)
        return Turn(self._line, key=key, mode="block-plan" if blocks else "skip-plan")

    def _find_key(self, arrived: Message, sent: dict[str, str | None]) -> str | None:
        """Returns the order key of a message. `sent` has those of its deliveries, by their targets."""
        key = None if self._template is None else fill_present_order_key(self._template, self._scope(arrived))
        return next(iter(sent.values()), None) if key is None else key
