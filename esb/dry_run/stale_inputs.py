"""Finds the replies that a message keeps when it is planned again, and that may be outdated."""

from __future__ import annotations

from collections.abc import Collection, Iterator

from esb.dry_run.replan import Replanner, ReplanResult, with_successors
from esb.engine.routing.purpose import previewing
from esb.engine.store.staged.stages import OpenMessage
from esb.errors import BodyDamaged, NotReady


def find_stale_routes(replanner: Replanner, message: OpenMessage) -> tuple[str, ...]:
    """The called routes, if they may give the message another reply now."""
    route = replanner.config.routes.get(message.route)
    called = tuple(route.called_routes) if route else ()
    return called if called and _may_get_other_reply(replanner, message) else ()


def includes_changed(routes: Collection[str], changed: Collection[str] | None) -> bool:
    """Whether one of the routes is among the `changed` ones. With None any route may have changed."""
    return any(changed is None or route in changed for route in routes)


def _may_get_other_reply(replanner: Replanner, message: OpenMessage) -> bool:
    """Whether the deliveries may differ if the called routes run again. Only a plan `to_compare` runs them."""
    try:
        with previewing():
            recorded = replanner.plan(message)
            called = replanner.plan(message, to_compare=True)
    except (KeyError, OSError, BodyDamaged, NotReady):
        return True
    return called.lacks_reply or list(_list_sent(recorded)) != list(_list_sent(called))


def _list_sent(result: ReplanResult) -> Iterator[object]:
    """The deliveries of a plan with their content. Copies are left out: only one kind of plan has them all."""
    for plan in with_successors(result):
        if not plan.tapped:
            yield from ((delivery, plan.content(delivery)) for delivery in plan.deliveries)
