"""The explanation of a waiting delivery: from the pause of its target, its order key and its last attempt."""

from typing import Any

import pytest

from esb.admin.messages.waiting_reasons import Halt, explain_delivery, explain_unplanned
from esb.engine.store.journeys import AttemptRow, DeliveryRow

NOW = 1_750_000_000.0


def row(**more: Any) -> DeliveryRow:
    given: dict[str, Any] = {
        "row": 1, "id": "U.erp", "uid": "U", "route": "orders", "target": "erp", "state": "due", "reason": "", "note": "",
        "attempts": 0, "crashes": 0, "due": NOW, "order_key": None, "accepted_at": NOW - 60, "ended_at": None, "size": 1,
        "edited": False, "fingerprint": "",
    }  # fmt: skip
    return DeliveryRow(**{**given, **more})


def tried(kind: str, code: str, **params: Any) -> dict[str, Any]:
    rows = tuple(
        AttemptRow(n=n, at=NOW - 30 + n, node="", kind=kind, code=code, place="target.erp", params=params, ms=1.0)
        for n in (1, 2)
    )
    return {"attempts": 2, "attempt_rows": rows, "due": NOW + 10}


WORDS = {
    "not tried": (row(), None, "not sent yet: other deliveries are before it", None),
    "a route": (row(target="route:price", due=None), None, "request sent to route price, waiting for the reply", None),
    "later": (row(due=NOW + 5), None, "not due yet", NOW + 5),
    "text": (row(**tried("throttled", "D420", text="status 429")), None, "status 429 (D420, 2 attempts)", NOW + 10),
    "no text": (row(**tried("unknown", "D451")), None, "sent, no answer in time (D451, 2 attempts)", NOW + 10),
    "stopped": (row(), Halt("stopped", ""), "the bus is not running", None),
    "stopped, tried": (
        row(**tried("auth", "D430", text="401")), Halt("stopped", ""),
        "401 (D430, 2 attempts); the bus is not running", None,
    ),
    "down": (row(**tried("auth", "D430")), Halt("down", "no such host", NOW - 9), "the target is down: no such host", None),
    "window": (row(), Halt("window", "outside its window Mon", until=NOW + 9), "outside its window Mon", NOW + 9),
    "absent": (row(), Halt("absent", "the plugin fax was not loaded"), "the target cannot run: the plugin fax was not loaded", None),
    "in the broker": (row(state="forwarded"), None, "in the broker, or at the node that delivers it", None),
    "in the broker, paused": (
        row(state="forwarded"), Halt("person", "stocktaking", NOW - 9), "paused: stocktaking", None
    ),
    "broker away": (row(), Halt("broker", "connection refused"), "the broker is not available: connection refused", None),
    "too large for a broker that is away": (
        row(size=2 << 20), Halt("broker", "refused"), "not sent yet: other deliveries are before it", None
    ),
    "broker away, not due": (row(**tried("throttled", "D420", text="429")), Halt("broker", "refused"),
        "429 (D420, 2 attempts)", NOW + 10),
    "clock set back": (
        row(accepted_at=NOW + 3600, due=NOW + 3600), None,
        "not due yet: the clock was set back in the meantime", NOW + 3600,
    ),
    "gone": (row(), Halt("gone", ""), "the target was removed from the configuration", None),
    "parked": (row(state="parked", reason="poison: 3"), None, "parked: poison: 3", None),
}  # fmt: skip


@pytest.mark.parametrize(("given", "halt", "why", "until"), WORDS.values(), ids=WORDS)
def test_each_kind_of_wait_has_its_explanation(
    given: DeliveryRow, halt: Halt | None, why: str, until: float | None
) -> None:
    waits = explain_delivery(given, halt, None, None, NOW)
    assert waits is not None
    assert (waits.why, waits.until) == (why, until)
    assert waits.do
    assert waits.since is not None


DOES = {
    "a probe": (row(), Halt("probed", "login refused", until=NOW + 9), "resumes it by itself", "esb probe erp"),
    "rejected": (row(), Halt("bus", "20 messages rejected in a row", cause="rejections"), "are rejected too",
                 "esb held list --target erp"),
    "no probe": (row(), Halt("bus", "its plugin has a fault"), "It does not resume by itself", "esb resume target erp"),
    "a stopped bus": (
        row(), Halt("person", "by hand", stopped=True), "Start the bus: esb run. Resume: esb resume target erp", "esb run"
    ),
    "a stopped bus, tried": (row(**tried("transient", "D411")), Halt("stopped", ""), "esb run", "esb run"),
    "a retry that is due": (
        row(**{**tried("transient", "D411"), "due": NOW - 1}), None, "nothing to do: the next attempt starts soon", "esb probe erp"
    ),
    "a retry": (row(**tried("transient", "D411")), None, "Retry now: esb waiting now erp", "esb waiting now erp"),
}  # fmt: skip


@pytest.mark.parametrize(("given", "halt", "do", "first"), DOES.values(), ids=DOES)
def test_the_advice_for_a_wait_helps(given: DeliveryRow, halt: Halt | None, do: str, first: str) -> None:
    waits = explain_delivery(given, halt, None, None, NOW)
    assert waits is not None
    assert do in waits.do
    assert waits.command == first


def test_a_retry_whose_time_was_written_by_a_clock_that_was_ahead_says_so() -> None:
    waits = explain_delivery(row(**tried("transient", "D411", text="no answer")), None, None, None, NOW - 86400)
    assert waits is not None
    assert waits.why == "no answer (D411, 2 attempts); the clock was set back in the meantime"
    assert waits.command == "esb waiting now erp"


def test_a_delivery_under_way_is_not_shown_as_queued() -> None:
    waits = explain_delivery(row(), None, None, None, NOW, in_progress=True)
    assert waits is not None
    assert waits.why == "sent, waiting for the response"
    again = explain_delivery(row(**tried("throttled", "D420", text="429")), None, None, None, NOW, in_progress=True)
    assert again is not None
    assert again.why.endswith("; the attempt before: 429 (D420, 2 attempts)")


def test_a_message_without_deliveries_says_what_it_waits_for_r27() -> None:
    asks = explain_unplanned("key", NOW, "", None)
    assert asks.why == "waiting for the other nodes: one of them may have the same idempotency key"
    assert explain_unplanned("key", NOW, "", Halt("broker", "refused")).why.endswith(
        "the broker is not available: refused"
    )
    assert explain_unplanned("plan", NOW, "the plugin fax was not loaded", None).why.startswith(
        "the route is stopped: the plugin"
    )
    assert explain_unplanned("plan", NOW, "", Halt("stopped", "")).command == "esb run"
    assert explain_unplanned("remote:2", NOW, "", None).why == "requests sent to other systems, waiting for the replies"


def test_a_blocked_order_key_names_the_delivery_that_blocks_it_r14() -> None:
    waits = explain_delivery(row(due=None, order_key="M1"), None, None, ("V.erp", "dead"), NOW)
    assert waits is not None
    assert waits.why == "waiting for V.erp (held), with the same order key M1"
    assert waits.do == "esb held show V.erp"


def test_an_ended_delivery_waits_for_nothing() -> None:
    assert explain_delivery(row(state="delivered"), Halt("stopped", ""), None, None, NOW) is None
