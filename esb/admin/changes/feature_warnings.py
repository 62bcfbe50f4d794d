"""The warnings of features about a change of the configuration."""

from collections.abc import Sequence

from esb.config.model import Config
from esb.hooks import call_hook, hook_spec


@hook_spec
def esb_plan(before: Config, after: Config) -> Sequence[str] | None:
    """A hook that lets a feature add warnings to the preview of a configuration change or a rollback. It may block, and
    the bus may be stopped.
    """


def list_feature_warnings(before: Config, after: Config) -> list[str]:
    """Asks every feature for its warnings. It may block."""
    return [text for texts in call_hook(esb_plan, before=before, after=after) for text in texts]
