"""The process that makes a plan for a running bus: a request on standard input, the response on standard output."""

import asyncio
import logging
import os
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import TypedDict, final

import msgspec
from msgspec import Struct

from esb.admin.changes.config_plan import PlanJson, build_plan, parse_moves
from esb.admin.changes.findings import require_answers
from esb.admin.changes.plan_basis import open_plan_basis
from esb.admin.changes.secret_trial import list_changed_secrets, try_as_bus
from esb.config.file_paths import ENVIRONMENT_VARIABLE
from esb.config.loader import load
from esb.config.with_plugins import load_config_plugins
from esb.errors import ConfigError, EsbError


class PlanJob(Struct, frozen=True):
    """The request to the process that makes a plan.

    `running` is the hash of the running configuration; without it the files are only loaded, for their errors. Each of
    `moves` is OLD=NEW.
    """

    file: str
    running: str = ""
    last: int = 0
    moves: Sequence[str] = ()
    texts: dict[str, str] = {}
    """The texts of a draft that has passed its guard, in place of those on disk."""
    new_lookups: dict[str, bytes] = {}
    """The new lookups of that draft."""
    snapshot_folder: str = ""
    """The folder with the contracts, stylesheets and lookups of that draft, if they are not those on disk."""
    environment: str | None = None


class MadePlan(PlanJson):
    """The plan of a configuration change, as the planning process returns it to the bus."""

    moved: dict[str, str]
    targets: list[str]
    shared: str


@final
class PlanErrors(TypedDict):
    """The reasons why no plan of a configuration change could be made."""

    errors: list[str]


def make_plan(request: PlanJob) -> MadePlan | PlanErrors:
    """Loads the requested configuration, and returns the plan of the change, or the reasons why there is none."""
    file = Path(request.file)
    if request.environment is not None:
        os.environ[ENVIRONMENT_VARIABLE] = request.environment
    try:
        registry = load_config_plugins(file)
        folder = Path(request.snapshot_folder) if request.snapshot_folder else None
        config = load(
            file, registry, text_overrides=request.texts, snapshot_folder=folder, new_lookups=request.new_lookups
        )
        if not request.running:
            return {"errors": []}
        if request.running != config.hash:
            asyncio.run(require_answers(config, registry))
        with open_plan_basis(file, config, registry, request.running, file) as running:
            moves = parse_moves(request.moves, running.config, config)
            plan = build_plan(running, config, registry, request.last, moves, is_draft=bool(request.texts))
            plan["notes"] += try_as_bus(config, list_changed_secrets(running.config, config))
            return {
                **plan,
                "moved": moves,
                "targets": list(config.targets),
                "shared": config.shared_hash,
            }
    except ConfigError as error:
        return {"errors": [str(problem) for problem in error.problems]}
    except EsbError as error:
        return {"errors": [f"{error.code} {error}"]}


def main() -> None:
    """Makes one plan. The output of plugins goes to standard error."""
    logging.disable(logging.CRITICAL)
    with os.fdopen(os.dup(1), "wb") as output:
        os.dup2(2, 1)
        output.write(msgspec.json.encode(make_plan(msgspec.json.decode(sys.stdin.buffer.read(), type=PlanJob))))


if __name__ == "__main__":
    main()
