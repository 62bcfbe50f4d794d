"""The rules that the running configuration breaks, as problems of the status."""

import asyncio
from contextlib import suppress
from typing import Final
from weakref import WeakKeyDictionary

from esb.admin.control_bus import ControlBus
from esb.admin.serializers import ProblemJson
from esb.engine.bus import Bus
from esb.features.policy.policy_file import POLICY_NAME, has_policy
from esb.features.policy.verdict import check_policy
from esb.remedies import CHECK

MAX_PROBLEMS: Final = 10
VALID_S: Final = 60
"""Seconds for which a verdict is reused while the configuration and the file stay the same. A waiver may end."""
_LAST: Final[WeakKeyDictionary[Bus, tuple[object, list[ProblemJson]]]] = WeakKeyDictionary()


async def list_breaches(control: ControlBus) -> list[ProblemJson]:
    """Lists the rules of `policy.toml` that the running configuration breaks.

    A rollback, an ended waiver and a new rule lead to a breach that no check has refused.
    """
    bus = control.bus
    config = control.config
    now = control.current_time
    changed = 0
    if bus is None or not has_policy(config):
        return []
    with suppress(OSError):  # the verdict reports it
        changed = (config.folder / POLICY_NAME).stat().st_mtime_ns
    state = config.hash, changed, now // VALID_S
    if bus not in _LAST or _LAST[bus][0] != state:
        errors = (await asyncio.to_thread(check_policy, config, now)).errors[:MAX_PROBLEMS]
        _LAST[bus] = (
            state,
            [
                {
                    "component": "policy",
                    "state": "degraded",
                    "title": f"The configuration does not pass {POLICY_NAME}",
                    "reason": item.message,
                    "remedies": [CHECK.of()],
                }
                for item in errors
            ],
        )
    return _LAST[bus][1]
