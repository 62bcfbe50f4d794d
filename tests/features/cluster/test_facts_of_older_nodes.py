"""Receipts and notices carry their facts as data. A node of 0.3 ignores them, and sends only its sentences."""

from typing import Any

import msgspec
from support.own_sentences import BATCH, REASONS, SENTENCES, UID

from esb.engine.peers import GroupNotice
from esb.engine.store.records import AttemptRecord
from esb.features.cluster.rabbitmq.wire_format import DeliveryReceipt

OLD_FIELDS = {
    GroupNotice: "scope name at on reason until by",
    DeliveryReceipt: """row uid attempts state after reason counts maybe_sent note reply decides attempt since
        shadow_answer leaves_batch due sent response""",
    AttemptRecord: "n at kind code place params ms node",
}


def received(value: Any, kind: type) -> Any:
    return msgspec.msgpack.decode(msgspec.msgpack.encode(value), type=kind)


def at_older_node(value: Any) -> Any:
    fields = OLD_FIELDS[type(value)].split()
    return received(value, msgspec.defstruct("Old", fields, array_like=value.__struct_config__.array_like))


def sentences(kind: str) -> list[tuple[str, str, str]]:
    return [item[1:4] for item in SENTENCES if item[0] == kind]


def test_a_pause_keeps_its_cause_on_the_way_through_an_older_node() -> None:
    for by, reason, cause in sentences("pause"):
        old = at_older_node(GroupNotice("target", "erp", 1.0, True, reason, 2.0, by, cause))
        assert (old.reason, old.by, received(old, GroupNotice).cause) == (reason, by, cause)


def test_the_pause_of_an_operator_at_an_older_node_has_no_cause() -> None:
    notices = [at_older_node(GroupNotice("target", "erp", 1.0, True, reason, by="ann")) for reason in REASONS]
    assert {received(old, GroupNotice).cause for old in notices} == {""}


def test_the_receipt_of_an_older_node_has_the_cause_of_its_sentence() -> None:
    for state, reason, cause in sentences("delivery"):
        old = at_older_node(DeliveryReceipt(1, UID, 0, state, reason=reason, response=b"r", stated_cause=cause))
        assert (old.reason, old.response, received(old, DeliveryReceipt).cause) == (reason, b"r", cause)


def test_the_reason_of_a_receipt_that_states_its_cause_is_not_read() -> None:
    for stated, cause in (("", ""), ("poison", "poison"), ("of a later version", "")):
        receipts = [DeliveryReceipt(1, UID, 0, "parked", reason=reason, stated_cause=stated) for reason in REASONS]
        assert {received(item, DeliveryReceipt).cause for item in receipts} == {cause}


def test_an_attempt_names_its_batch_from_either_node() -> None:
    [(code, text, _)] = sentences("attempt")
    attempt = AttemptRecord(n=1, at=1.0, kind="permanent", code=code, params={"text": text}, node="b", batch=BATCH)
    new = DeliveryReceipt(1, UID, 0, "dead", attempt=attempt, stated_cause="")
    old = at_older_node(DeliveryReceipt(1, UID, 0, "dead", attempt=at_older_node(attempt)))
    assert [received(item, DeliveryReceipt).attempt_at("b") for item in (new, old)] == [attempt, attempt]
