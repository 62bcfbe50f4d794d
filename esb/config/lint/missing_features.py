"""Refuses settings that would have no effect, because this installation lacks their feature."""

import os

from esb.config.model import Config
from esb.config.sections.tables.lookups import read_queries
from esb.errors import Problem
from esb.hooks import list_features


def find_missing_features(config: Config) -> list[Problem]:
    """One error for each feature that the configuration uses and that is not loaded."""
    used = {
        "alerts": config.alerts,
        "ask_first": any(target.ask_first for target in config.targets.values()),
        "caller_limits": any(source.limit or source.quota or source.version for source in config.sources),
        "canary": config.bus.canary,
        "cluster": config.bus.broker != "embedded",
        "dead_copies": any(target.dead_letters for target in config.targets.values()),
        "policy": "policy.toml" not in config.file_texts and os.path.lexists(config.folder / "policy.toml"),
        "quality": config.defaults.digests,
        "sql_lookups": read_queries(config.raw_values),
        "tracing": config.bus.tracing,
    }
    return [
        Problem("E204", f"the configuration needs esb/features/{name}, which is missing", "install esb again")
        for name, is_used in used.items()
        if is_used and name not in list_features()
    ]
