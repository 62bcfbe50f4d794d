"""The house rules in `policy.toml`: checks in CEL that a configuration must pass. Begin with `verdict.py`."""

from esb.hooks import hook
lazy from esb.admin.monitoring.status_part import StatusPart
lazy from esb.config.model import Config
lazy from esb.config.rules import Rules
lazy from esb.features.policy.policy_file import has_policy
lazy from esb.features.policy.status import list_breaches
lazy from esb.features.policy.verdict import RULES


@hook
def esb_check(config: Config) -> Rules | None:
    if not has_policy(config):
        return None
    return RULES


@hook
def esb_status() -> StatusPart:
    return StatusPart(problems=list_breaches)
