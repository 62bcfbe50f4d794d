"""`esb probe` and `esb doctor` judge a target as a delivery would."""

from pathlib import Path
from typing import Any

import pytest
from support.file_bus import file_bus
from support.http_peer import Silence, answer, peer
from support.waiting import until

from esb import Incoming
from esb.admin.control_bus import ControlBus, create_control_bus
from esb.admin.operation.targets import probe_target
from esb.admin.store_access import writable_access
from esb.cli.doctor import merge_findings
from esb.testing.harness import open_harness

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[retry.patient]
transient = { first = "1h" }
[target.api]
http = "POST URL/{message.id}?a=1"
headers = { X-Key = "k", X-Id = "{message.id}" }
[route.r]
from = { file = "drop" }
to = ["api"]
"""


async def probed(folder: Path, *script: Any, config: str = CONFIG) -> tuple[Any, Any]:
    """The result and the request of a probe. With two answers a delivery gets the first one."""
    async with peer(*script) as there, file_bus(folder, config.replace("URL", there.url())) as bus:
        if len(script) > 1:
            await bus.inbound.inject("r", Incoming(body=b"1"))
            await until(lambda: bool(there.seen) and bus.outbound.lanes["api"].is_idle)
        return await probe_target(
            ControlBus(bus.config, writable_access(bus.store), bus), {"target": "api"}
        ), there.seen


@pytest.mark.slow
@pytest.mark.parametrize(
    ("status", "ok"), [(200, True), (405, True), (500, True), (501, True), (401, False), (503, False)]
)
async def test_the_http_status_decides_the_result_of_a_probe(status: int, ok: bool, tmp_path: Path) -> None:
    result, [seen] = await probed(tmp_path, answer(status))
    assert (result["ok"], str(status) in result["said"]) == (ok, True)
    assert (seen.line, seen.headers["x-key"], "x-id" in seen.headers) == ("HEAD /orders/ HTTP/1.1", "k", False)


async def test_a_target_that_hangs_fails(tmp_path: Path) -> None:
    result, _ = await probed(tmp_path, Silence(), config=CONFIG.replace("headers", 'timeout = "300ms"\nheaders'))
    assert result["ok"] is False


async def test_a_get_is_not_carried_out(tmp_path: Path) -> None:
    _, [seen] = await probed(tmp_path, answer(), config=CONFIG.replace("POST", "GET"))
    assert seen.line.startswith("OPTIONS ")


@pytest.mark.slow
@pytest.mark.parametrize(("status", "ok"), [(405, False), (200, True)])
async def test_the_last_delivery_counts_where_the_answer_proves_nothing(status: int, ok: bool, tmp_path: Path) -> None:
    result, _ = await probed(tmp_path, answer(401), answer(status))
    assert (result["ok"], "A waiting delivery failed with D" in result["said"]) == (ok, True)


def test_the_doctor_has_one_verdict_for_a_target() -> None:
    bad = {"what": "target.api", "state": "bad", "said": "paused"}
    good = {"what": "target api", "state": "good", "said": "answers"}
    assert merge_findings([bad, good]) == [{"what": "target api", "state": "bad", "said": "paused; answers"}]


async def test_a_target_without_a_probe_is_called_not_tested() -> None:
    config = 'esb = 2\n[defaults]\nowner = "a@example.org"\n[target.erp]\nmemory = "erp"\n'
    async with open_harness(config + '[route.orders]\nfrom = { memory = "orders" }\nto = ["erp"]\n') as bus:
        probed = await probe_target(create_control_bus(bus.bus), {"target": "erp"})
    assert (probed["ok"], probed["said"]) == (None, "not tested: a target of the kind memory has no probe")
