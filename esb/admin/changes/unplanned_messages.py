"""Finds the messages and events of an earlier configuration whose deliveries do not exist yet."""

from esb.admin.changes.approvals import ChangeState
from esb.admin.changes.waiting_report import MAX_EXAMPLES
from esb.admin.store.outdated_deliveries import UnplannedGroup, read_unfinished, read_unread
from esb.config.sections.topics import local_subscriptions
from esb.engine.bus import Bus


def current_hashes(bus: Bus) -> list[str]:
    """The hashes of the running configuration, and of a canary's, whose deliveries differ on purpose."""
    return [bus.config.hash, *bus.parts[ChangeState].trials.config_hashes()]


async def list_unplanned(bus: Bus) -> list[UnplannedGroup]:
    """Returns the messages and topic events in this store that an earlier configuration has yet to turn into
    deliveries, in groups. An update of waiting deliveries cannot change them, so its report names them.
    """
    current = current_hashes(bus)
    subscribers = {str(source.name): route.name for route, source in local_subscriptions(bus.config)}
    unfinished = await bus.store.query(read_unfinished, current, MAX_EXAMPLES)
    return unfinished + await bus.store.query(read_unread, subscribers, current, MAX_EXAMPLES)
