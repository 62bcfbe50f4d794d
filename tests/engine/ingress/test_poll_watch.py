"""The limit of a poll follows the longest wait of the poll before."""

from unittest.mock import Mock

import pytest

from esb.engine.ingress.poll_watch import PollWatch


async def test_a_shorter_wait_does_not_hide_the_longest_one_of_its_poll(monkeypatch):
    watch = PollWatch("route.a", spec=Mock(every=1), clock=Mock())
    waits = [100, 20, "pause", 100, 20, "pause", 20, "pause", 0, "pause", 0]
    limits = []

    async def wait(run, limit_s):
        still_s = waits.pop(0)
        if still_s == "pause":
            watch.clock.pauses += 1
            return 0
        limits.append(limit_s)
        return still_s

    monkeypatch.setattr(watch, "_wait_for_progress", wait)
    with pytest.raises(IndexError):
        await watch._check(Mock())
    assert limits == [30, 200, 200, 200, 200, 40, 30]
