"""Records in the values of a delivery what an operator has accepted by releasing it."""

import sqlite3

from msgspec.structs import replace

from esb.config.contracts.waivers import doubt_rule, split_doubt_rule
from esb.config.sections.waivers import find_suggested_place
from esb.engine.store.outbox.rows import DeliveryParams, pack
from esb.message.delivery_marks import AGREED_KEY, INSISTED_KEY
from esb.message.doubt_names import name_doubt
from esb.message.doubt_readings import READINGS, find_reading


def record_consent(db: sqlite3.Connection, row: int, params: DeliveryParams, *, is_waiver: bool) -> str:
    """Marks a held delivery that has waited for a person's consent. Returns the rule of the accepted doubt, or "".

    Only a waiver, which names the doubt, accepts one that has no reading.
    """
    cause, reason = db.execute("SELECT cause, error FROM delivery WHERE id = ?", (row,)).fetchone()
    rule = ""
    if cause == "unconfirmed":
        mark = {AGREED_KEY: ""}
    elif cause == "doubted" and (is_waiver or find_reading(reason)):
        place = find_suggested_place(reason)
        rule = doubt_rule(name_doubt(reason), place) if place else ""
        earlier = params.values.get(INSISTED_KEY, "").splitlines()
        mark = {INSISTED_KEY: "\n".join([*earlier, rule]) if rule else ""}
    else:
        return ""
    marked = replace(params, values={**params.values, **mark})
    db.execute("UPDATE delivery SET params = ? WHERE id = ?", (pack(marked), row))
    return rule


def keep_consent(delivered: DeliveryParams, new: DeliveryParams) -> DeliveryParams:
    """Returns the parameters of a repeat with new content, which keeps the accepted doubts of the delivered one.

    A harm was accepted only once, so the repeat is held for it again.
    """
    rules = [rule for rule in delivered.values.get(INSISTED_KEY, "").splitlines() if not _is_harmful(rule)]
    return replace(new, values={**new.values, INSISTED_KEY: "\n".join(rules)}) if rules else new


def _is_harmful(rule: str) -> bool:
    doubt, _ = split_doubt_rule(rule)
    reading = READINGS.get(doubt)
    return reading is not None and reading.is_harmful
