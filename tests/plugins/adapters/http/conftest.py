"""HTTP is tested on both event loops: transports, TLS and timers differ between them, and a bus runs on uvloop."""

import asyncio
from collections.abc import Callable, Mapping

import pytest
import uvloop

ON_BOTH_LOOPS = {"bad_senders", "early_responses", "poll", "source", "target", "tls", "verify"}


def pytest_asyncio_loop_factories(
    config: pytest.Config, item: pytest.Item
) -> Mapping[str, Callable[[], asyncio.AbstractEventLoop]]:
    loops: dict[str, Callable[[], asyncio.AbstractEventLoop]] = {"asyncio": asyncio.new_event_loop}
    if item.path.stem.removeprefix("test_http_") in ON_BOTH_LOOPS:
        loops["uvloop"] = uvloop.new_event_loop
    return loops
