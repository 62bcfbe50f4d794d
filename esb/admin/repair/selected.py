"""Compares one selected delivery or held row with what the running configuration would make. `compare` does so for a
message with all that it has caused.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from esb.admin.repair.comparison import DeliveryDifference, Rules, compare
from esb.admin.repair.families import Family, FamilyMember, Sent
from esb.admin.repair.inputs import LeftOut
from esb.admin.repair.kinds import UNPAIRED, Cause
from esb.admin.repair.pairing import Pairing
from esb.engine.routing.purpose import planning_with
from esb.engine.store.records import StoredDelivery


def compare_delivery(family: Family, last: Sent, rules: Rules) -> list[DeliveryDifference]:
    """Processes the message of one delivery again, and returns how the results differ from the stored ones.
    Raises BodyDamaged and OSError.

    Where earlier steps cannot run again, only the later ones do, with the stored input. That input does not serve
    where they have run, and have failed or given other rows.
    """
    sent = last.delivery
    found = compare(family, rules)
    owner = find_owner(family, sent)
    is_derived = (family.ancestors or owner is not family.head) and owner.message.made != "tap"
    unplanned = [item for item in found if item.sides and not _has_stored(item.sides, sent)]
    fails_itself = any(item.failure and item.member.message.row == owner.message.row for item in found)
    if not is_derived or not unplanned or fails_itself:
        return found
    is_unpaired = any(item.cause in UNPAIRED for item in unplanned)
    fails_earlier = any(item.cause is Cause.FAILS and item.member.message.row == sent.message for item in unplanned)
    if is_unpaired or fails_earlier:
        return found
    return compare(replace(family, head=owner, ancestors=(), is_cut=True), rules)


def _has_stored(sides: Pairing, sent: StoredDelivery) -> bool:
    return any(stored.last.is_round_of(sent) for stored in sides.stored)


def find_owner(family: Family, sent: StoredDelivery) -> FamilyMember:
    """Returns the stored message to which a delivery belongs. For a row that was sent apart from its split part, that
    is the part.
    """
    return next((one for one in family.head.with_children() if one.message.row == sent.message), family.head)


def list_own(found: Sequence[DeliveryDifference], sent: StoredDelivery) -> list[DeliveryDifference]:
    """Filters the comparison results of a message down to those of one delivery: one result, or one for each of its
    rows. If the delivery has not arrived, only its own rows count, not those of its other repeats.
    """
    rounds = [(item, item.sent) for item in found if item.sent and item.sent.is_round_of(sent)]
    rounds = [(item, last) for item, last in rounds if item.cause is not Cause.WRONG_ADDRESS]
    unsent = [item for item, last in rounds if last.delivery.row == sent.row and last.state != "delivered"]
    return unsent or [item for item, _ in rounds]


def find_stale_input(family: Family, rules: Rules) -> Cause | None:
    """Checks whether a derived message, such as a split row, is out of date: the steps that made it would no longer
    give the stored content. Returns the cause, or None. Raises BodyDamaged and OSError.
    """
    stored = family.head.message
    try:
        with planning_with(counts=False, logs=False):
            made = rules.inputs.make(stored, family.ancestors, rules.command)
    except LeftOut as reason:
        return Cause.OLD_ROW if reason.cause in UNPAIRED else None
    return None if made.message is stored else Cause.OLD_ROW
