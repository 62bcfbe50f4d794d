"""Checks HTTP targets that count 409 as delivered, although it may mean "in progress"."""

from __future__ import annotations

import re
from typing import Final

from esb.config.lint.body_state import expressions_in
from esb.config.model import Config
from esb.config.toml.diagnostics import Diagnostics

_ACCEPTS_409: Final = re.compile(r"\bstatus\s*(?:==\s*|in\s*\[[^\]]*)\b409\b")


def check_conflict_status(config: Config, diagnostics: Diagnostics) -> None:
    """Warns of an `ok` that accepts every 409 from a target that gets an Idempotency-Key."""
    for target in config.targets.values():
        if not (target.id_header or "").lower().endswith("idempotency-key"):
            continue
        for ok, place in expressions_in(target):
            if place == (*target.place, "ok") and _ACCEPTS_409.search(ok) and "reply" not in ok:
                message = f'target "{target.name}": 409 to an Idempotency-Key means "in progress", not "delivered"'
                diagnostics.warn(place, "W312", message, "remove 409 from ok")
