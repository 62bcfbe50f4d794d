"""Holds the canary trial of a bus. Without one, every message is planned by the running configuration."""

from collections.abc import Sequence

from esb.config.model import Config
from esb.engine.routing.plan_registry import PlannerChoice, PlanRegistry
from esb.engine.routing.planner import Planner
from esb.engine.running_config import RunningConfig
from esb.features.canary.trial import CanaryTrial
from esb.message.message import Message


class CanarySlot(PlannerChoice):
    """Chooses for each message between the running configuration and the one on trial.

    `trial` is the newest trial, also when it has ended, None when there was none.
    """

    def __init__(self, running: RunningConfig, planners: PlanRegistry) -> None:
        super().__init__(running, planners)
        self.trial: CanaryTrial | None = None

    @property
    def is_running(self) -> bool:
        """Whether another configuration is tried now."""
        return self.trial is not None and self.trial.state == "tried"

    @property
    def is_idle(self) -> bool:
        return self.trial is None or self.trial.idle

    def choose_planner(self, planner: Planner, message: Message, size: int, *, compared: bool = False) -> Planner:
        return planner if self.trial is None else self.trial.choose(planner, message, size, compared=compared)

    def planners(self, route: str) -> Sequence[Planner]:
        tried = None if self.trial is None else self.trial.planner(route)
        return super().planners(route) if tried is None else (*super().planners(route), tried)

    def config_hashes(self) -> Sequence[str]:
        running = super().config_hashes()
        return (*running, self.trial.config.hash) if self.trial is not None and self.is_running else running

    def sending_configs(self) -> Sequence[Config]:
        running = super().sending_configs()
        trial = self.trial
        return (*running, trial.config) if trial is not None and self.is_running and trial.is_signed else running

    def on_answered(self, route: str, uid: str) -> None:
        if self.trial is not None:
            self.trial.on_answered(route, uid)

    async def update(self) -> None:
        """Counts the outcomes of the trial's messages, and ends it when a limit is exceeded."""
        if self.trial is not None:
            await self.trial.update()
