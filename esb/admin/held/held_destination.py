"""Says where the release of one held item goes, and whether it replaces something there."""

from contextlib import suppress

from esb.admin.access.redactor import Redactor
from esb.admin.control_bus import ControlBus
from esb.admin.held.addresses import describe_address, warn_of_uncorrected
from esb.admin.held.dead_letter_details import Destination
from esb.admin.held.failed_deliveries import DeliveryTrial, Planning, list_effects, try_items
from esb.admin.messages.past_configs import ConfigUnavailable
from esb.admin.repair.commands import TRY_AGAIN
from esb.admin.repair.effects import Content, TargetEffect, count_effects, decide_effect
from esb.admin.store.dead_letter_queries import DeadLetterRecord
from esb.admin.store.replay import Selected
from esb.engine.store.outbox.record_keys import RecordKeys
from esb.message.delivery_marks import planned_values


async def read_destination(control: ControlBus, record: DeadLetterRecord, redactor: Redactor) -> Destination:
    """Describes the address and the effect of a held delivery, or of the deliveries that a corrected message would
    make. Any other message has none, because it has failed as it is.
    """
    letter = record.letter
    if not letter.is_message:
        effects = await _find_effects(control, record)
        return {
            "address": await _read_address(control, record, redactor),
            "effects": count_effects(control.config, effects),
        }
    trials = await _try_release(control, record) if letter.edited else []
    services = control.bus.services if control.bus else None
    return {
        "address": [line for trial in trials for line in trial.with_address(services, redactor).address],
        "effects": count_effects(control.config, list_effects(trials)),
    }


async def _try_release(control: ControlBus, record: DeadLetterRecord) -> list[DeliveryTrial]:
    if control.bus is None:
        return []
    planning = Planning(control.config, control.bus.registry, as_sent=True, command=TRY_AGAIN)
    return await try_items(control, planning, [Selected(record.letter.row, record.letter.is_message)])


async def _find_effects(control: ControlBus, record: DeadLetterRecord) -> list[TargetEffect]:
    target = record.letter.target
    if any(item.target == target and item.state == "delivered" for item in record.journey.deliveries):
        return list_effects(await _try_release(control, record))  # it may be the repeat of one of these
    content = Content(record.values, b"")
    return [(target, decide_effect(RecordKeys(control.config), target, content, may_have_arrived=record.maybe_sent))]


async def _read_address(control: ControlBus, record: DeadLetterRecord, redactor: Redactor) -> list[str]:
    """Describes the address of a held delivery. It has no lines if the route does not run."""
    letter = record.letter
    if planned_values(record.values):
        with suppress(ConfigUnavailable):
            async with control.past_configs.open_rerun(control.config, letter.route) as replanner:
                return describe_address(replanner.requests.services, letter.target, record.values, redactor)
    return warn_of_uncorrected(record.values)
