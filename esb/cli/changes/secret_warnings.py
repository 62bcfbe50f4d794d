"""Lets the running bus try the new and changed secrets of a plan.

A command often has another user than the bus, other variables, and none of its credentials."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING, cast

from esb.admin.changes.new_routes import RouteNote
from esb.admin.changes.plan_basis import PlanBasis
from esb.admin.changes.secret_trial import list_changed_secrets, try_as_command
from esb.cli.client import call_http
from esb.config.model import Config
from esb.errors import EsbError

if TYPE_CHECKING:
    from esb.admin.changes.config_plan import PlanHashes
    from esb.admin.changes.plan_main import PlanErrors
    from esb.admin.changes.plan_process import SignedPlan


def try_changed_secrets(running: PlanBasis, config: Config) -> list[RouteNote]:
    """Returns a warning for each new or changed secret that cannot be read. The command tries them itself if the bus
    is stopped, reads other files, or refuses the request."""
    names = list_changed_secrets(running.config, config)
    if names and running.running:
        with suppress(OSError, EsbError):
            response: SignedPlan | PlanHashes | PlanErrors = asyncio.run(
                call_http(config, "GET", "/plan", {"last": 1, "withhold": True})
            )
            if response.get("wanted") == config.hash and "notes" in response:
                return [note for note in cast("SignedPlan", response)["notes"] if note.get("secret")]
    return try_as_command(config, names)
