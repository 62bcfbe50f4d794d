"""Limits the waivers of a held message to the doubts that hold it under the running configuration.

A waiver names only a doubt and its place. After a change, that place may have the same doubt about another field.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress

from esb.admin.control_bus import ControlBus
from esb.admin.held.doubt_waivers import choose_waivers, list_doubts
from esb.admin.held.held_plans import plan_held
from esb.admin.held.stored_items import StoredItem, read_stored
from esb.admin.messages.past_configs import ConfigUnavailable
from esb.admin.store.dead_letter_queries import DeadLetter
from esb.admin.store.released_items import read_traces
from esb.admin.store.replay import Selected
from esb.config.model import Config
from esb.config.sections.waivers import GUESS_WARNING
from esb.dry_run.replan import Replanner
from esb.engine.routing.plan_context import DecisionLog, PlanListener, decisions_to_show
from esb.engine.store.staged.continuation import read_deciding_config
from esb.errors import BodyDamaged


def choose_present_waivers(item: StoredItem, rule: str, config: Config, replanner: Replanner | None) -> Sequence[str]:
    """Returns the waivers of `choose_waivers`, or none if the message now has other doubts than the stored ones.

    Without a `replanner` the route does not run here, so nothing can be said about the present. Blocks.
    """
    trace = item.message.trace
    rules = choose_waivers(item.letter, trace, config, rule)
    if not _may_have_changed(item.letter, trace, item.message.config_hash, rules, config):
        return rules
    if replanner is None:
        return ()
    try:
        now = plan_held(replanner, item.message, item.requests, PlanListener())
    except BodyDamaged, OSError:
        return ()
    return rules if _list_grounds(now.decision) == _list_grounds(decisions_to_show(trace)) else ()


def _may_have_changed(letter: DeadLetter, trace: bytes, accepted_by: str, rules: Sequence[str], config: Config) -> bool:
    """Whether another configuration has found a doubt among these rules, which planning looks for anew."""
    if not letter.is_message or read_deciding_config(trace, accepted_by) == config.hash:
        return False
    return any(doubt.rule in rules and not doubt.is_asked_once for doubt in list_doubts(letter, trace, config))


async def read_present_waivers(
    control: ControlBus, messages: Sequence[DeadLetter], rule: str
) -> dict[int, Sequence[str]]:
    """Returns the present waivers, by row, of those held messages that were held by this rule or doubt."""
    config = control.config
    found: dict[int, Sequence[str]] = {}
    stored = await control.query(read_traces, [letter.row for letter in messages])
    for letter in messages:
        trace, accepted_by = stored.get(letter.row, (b"", ""))
        if rules := choose_waivers(letter, trace, config, rule):
            is_old = _may_have_changed(letter, trace, accepted_by, rules, config)
            found[letter.row] = await _choose_by_planning(control, letter, rule) if is_old else rules
    return found


async def _choose_by_planning(control: ControlBus, letter: DeadLetter, rule: str) -> Sequence[str]:
    config = control.config
    for item in await control.query(read_stored, [Selected(letter.row, is_message=True)]):
        with suppress(ConfigUnavailable):
            async with control.past_configs.open_rerun(config, letter.route) as replanner:
                return await asyncio.to_thread(choose_present_waivers, item, rule, config, replanner)
    return ()


def _list_grounds(decisions: DecisionLog) -> set[tuple[str, str]]:
    """The place and the subject of each doubt in these decisions, and of each field that a case lacks."""
    doubts = {(error.place, error.message) for error in decisions.errors if error.code == GUESS_WARNING}
    return doubts | {("cases", field) for field in decisions.missing.values()}
