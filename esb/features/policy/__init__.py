"""The house rules in `policy.toml`: checks in CEL that a configuration must pass. Begin with `verdict.py`."""

from typing import TYPE_CHECKING

from esb.hooks import hook

if TYPE_CHECKING:
    from esb.admin.monitoring.status_part import StatusPart
    from esb.config.model import Config
    from esb.config.rules import Rules


@hook
def esb_check(config: Config) -> Rules | None:
    from esb.features.policy.policy_file import has_policy

    if not has_policy(config):
        return None
    from esb.features.policy.verdict import RULES

    return RULES


@hook
def esb_status() -> StatusPart:
    from esb.admin.monitoring.status_part import StatusPart
    from esb.features.policy.status import list_breaches

    return StatusPart(problems=list_breaches)
