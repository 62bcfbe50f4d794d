"""Limits that an API reports with 403."""

import pytest
from esb_plugins.adapters.http.connection import Response
from esb_plugins.adapters.http.outcome import classify_response, delivery_error
from support.http_peer import answer, peer
from support.small_configs import registry

from esb.config.loader import load
from esb.testing.harness import open_config_harness, write_config

NOW = 1_800_000_000
USED_UP = {"x-ratelimit-remaining": "0"}


@pytest.mark.parametrize(
    ("headers", "body", "seconds"),
    [
        ({"retry-after": "7", **USED_UP, "x-ratelimit-reset": "9"}, b"", 7),
        ({**USED_UP, "x-ratelimit-reset": str(NOW + 60)}, b"", 60),
        ({**USED_UP, "x-ratelimit-reset": str(NOW - 60)}, b"", None),
        ({**USED_UP, "x-ratelimit-reset": f"{NOW}000"}, b"", None),
        ({"ratelimit-remaining": "0", "ratelimit-reset": "30"}, b"", 30),
        ({}, b'[{"errorCode":"REQUEST_LIMIT_EXCEEDED"}]', None),
        ({}, b'{"error": {"errors": [{"reason": "userRateLimitExceeded"}]}}', None),
    ],
)
def test_a_403_that_reports_a_limit_is_throttled(headers, body, seconds):
    response = Response(status=403, headers=headers, body=body)
    assert delivery_error(response, classify_response(response), NOW).after == seconds


@pytest.mark.parametrize(("status", "headers"), [(403, {}), (403, {"x-ratelimit-remaining": "10"}), (422, USED_UP)])
def test_another_refusal_stays_permanent(status, headers):
    assert classify_response(Response(status=status, headers=headers, body=b"")) == "permanent"


@pytest.mark.slow
@pytest.mark.parametrize("more", ["", 'classes = { 403 = "permanent" }'])
async def test_a_batch_is_halved_for_a_403_without_a_sign_of_a_limit(tmp_path, more):
    async with peer(answer(403)) as there:
        text = f"""esb = 2
defaults.owner = "a"
route.r = {{ from = {{ memory = "r" }}, do = [{{ read = "json" }}], to = ["api"] }}
[target.api]
http = "POST {there.url()}"
batch = {{ count = 2, wait = "10m" }}
{more}"""
        config = load(write_config(tmp_path, text, {}), registry())
        async with open_config_harness(config, registry(), tmp_path, real=["api"]) as bus:
            await bus.send("r", b'{"n": 1}')
            await bus.send("r", b'{"n": 2}')
            assert await bus.run_until_done(60)
    assert len(there.seen) == 3
