"""Holds the canary trial of a bus. Without one, every message is planned by the running configuration."""

from __future__ import annotations

from collections.abc import Sequence

from esb.engine.routing.plan_registry import PlanRegistry
from esb.engine.routing.planner import Planner
from esb.engine.running_config import RunningConfig
from esb.features.canary.canary_trial import CanaryTrial
from esb.message.message import Message


class CanarySlot:
    """`trial` is the newest trial, also when it has ended, None when there was none."""

    def __init__(self, running: RunningConfig, planners: PlanRegistry) -> None:
        self.trial: CanaryTrial | None = None
        self._running = running
        self._planners = planners

    @property
    def is_running(self) -> bool:
        """Whether another configuration is tried now."""
        return self.trial is not None and self.trial.state == "tried"

    @property
    def is_idle(self) -> bool:
        """Whether no message waits to be compared."""
        return self.trial is None or self.trial.idle

    def choose_planner(self, planner: Planner, message: Message, size: int, *, compared: bool = False) -> Planner:
        """The planner of a message: `planner`, or the planner of the tried configuration for its share of the messages.
        `compared`: another worker has compared this message already."""
        return planner if self.trial is None else self.trial.choose(planner, message, size, compared=compared)

    def planners(self, route: str) -> Sequence[Planner]:
        """The planners that plan the messages of a route now."""
        tried = None if self.trial is None else self.trial.planner(route)
        return [planner for planner in (self._planners.current(route), tried) if planner is not None]

    def config_hashes(self) -> Sequence[str]:
        """The configurations that plan messages now."""
        running = self._running.config.hash
        return (running, self.trial.config.hash) if self.trial is not None and self.is_running else (running,)

    def on_answered(self, route: str, uid: str) -> None:
        """A stored message has all replies to its requests, so that it can be compared."""
        if self.trial is not None:
            self.trial.on_answered(route, uid)

    async def update(self) -> None:
        """Counts the outcomes of the trial's messages, and ends it when a limit is exceeded."""
        if self.trial is not None:
            await self.trial.update()
