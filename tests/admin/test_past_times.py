"""Each endpoint that selects by a time also takes a duration."""

import time

import pytest
from support.table_bus import open_table_bus

from esb.admin.control_bus import create_control_bus
from esb.admin.endpoints import list_endpoints
from esb.admin.request_parsing import BadRequest, parse_past_time, parse_selection
from esb.errors import EsbError


def test_a_duration_means_that_long_ago():
    assert [parse_past_time(text, 1e6) for text in ("3d", "1h30m", "9w", "")] == [740_800, 994_600, 0, None]
    selection = parse_selection({"since": "3d", "until": "1d"})
    assert (time.time() - selection.since, time.time() - selection.until) == pytest.approx((259_200, 86_400), abs=60)


@pytest.mark.parametrize("text", ["3", "-3d", "3 days", "3M"])
def test_an_unclear_time_is_refused_with_both_forms(text):
    with pytest.raises(BadRequest, match=r"2026-03-01.*7d"):
        parse_past_time(text)


@pytest.mark.slow
async def test_each_endpoint_with_since_takes_a_duration_and_refuses_another_text_with_400(tmp_path):
    fields = {"kind": "dead", "name": "a", "target": "erp", "reason": "a test", "rule": "a", "user_role": "admin"}
    refusing = {"3d": [], "soon": []}
    async with open_table_bus(tmp_path) as bus:
        control = create_control_bus(bus.harness.bus)
        for endpoint in [item for item in list_endpoints() if "since" in item.request.__annotations__]:
            required = dict.fromkeys(endpoint.request.__required_keys__, "a")
            for text, paths in refusing.items():
                try:
                    await endpoint.run(control, {**required, **fields, "since": text, "until": text})
                except EsbError as error:
                    if "is not a time" in str(error):
                        assert (error.admin_status, error.code) == (400, "C400"), endpoint.path
                        paths.append(endpoint.path)
    assert refusing["3d"] == []
    assert len(refusing["soon"]) >= 12
