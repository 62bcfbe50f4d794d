"""Lets quarantined messages pass one rule of their contract."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from esb.admin.store.dead_letters import ActionResult, release_messages
from esb.config.contracts.waivers import WAIVED_KEY, broken_rules
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.store.outbox.rows import pack, unpack_values
from esb.engine.store.outbox.transaction import Transaction


def waive_rule(transaction: Transaction, rows: Iterable[int], act: OperatorAction, rule: str) -> ActionResult:
    """Plans these messages again with the current configuration; this one rule is not applied to them. Messages that
    did not break it are left as they are."""
    acted = ActionResult()
    for number in rows:
        found = transaction.db.execute("SELECT trace, source FROM message WHERE id = ?", (number,)).fetchone()
        trace, packed_source = found or (None, None)
        if rule not in broken_rules(unpack_values(trace)):
            continue
        source = dict(unpack_values(packed_source))
        before = [item for item in source.get(WAIVED_KEY, ()) if item["rule"] != rule]
        source[WAIVED_KEY] = [*before, {"rule": rule, "by": act.actor, "why": act.why}]
        transaction.db.execute("UPDATE message SET source = ? WHERE id = ?", (pack(source), number))
        acted += release_messages(transaction, (number,), replace(act, why=f"{rule}: {act.why}"))
    return acted
