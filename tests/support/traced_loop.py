"""For tests that count the work of a bus with a trace or profile function."""

import math

import pytest


def keep_plans_on_loop(patch: pytest.MonkeyPatch) -> None:
    """A slow plan is interrupted by an error, and begins again in a thread. If that error arrives in the tracing
    function, Python stops tracing."""
    patch.setattr("esb.plugin.loop_budget.LoopBudget.watch", lambda budget, thread: None)
    patch.setattr("esb.plugin.watchdog.STALL_S", math.inf)
    patch.setattr("esb.engine.ingress.plan_runner.BUDGET_S", math.inf)  # each pause adds calls
    patch.setattr("esb.engine.routing.placement.COSTLY_S", math.inf)  # tracing makes a plan seem worth the pool
