"""`[policy.NAME]`: error settings that routes and targets share by name."""

from collections.abc import Mapping
from typing import Any, Final

from esb.config.specs.components import Place
from esb.config.specs.key_facts import Key, list_keys
from esb.config.specs.routes import PolicySpec, RouteSpec
from esb.config.specs.targets import TargetSpec
from esb.config.toml import keys
from esb.config.toml.diagnostics import Diagnostics, Expansion, suggest_name

_POLICY_KEYS: Final = {"route": list_keys(Key.FROM_POLICY, RouteSpec), "target": list_keys(Key.FROM_POLICY, TargetSpec)}
"""The keys that a route or a target takes from its policy."""


def apply_policies(merged: Mapping[str, Any], diagnostics: Diagnostics) -> Mapping[str, Any]:
    """Returns the values with each policy applied to the routes and targets that name it. Their own settings win."""
    policies = merged.get("policy", {})
    known = policies if isinstance(policies, Mapping) else {}
    for name, policy in known.items():
        if isinstance(policy, Mapping):
            keys.check_keys(
                diagnostics, ("policy", name), policy, keys.struct_keys(PolicySpec), suggest_name, f'policy "{name}": '
            )
    result = {kind: merged[kind] for kind in _POLICY_KEYS if isinstance(merged.get(kind), Mapping)}
    return {
        **merged,
        **{
            kind: {name: _apply_policy(value, (kind, name), known, diagnostics) for name, value in named.items()}
            for kind, named in result.items()
        },
    }


def _apply_policy(value: Any, place: Place, known: Mapping[str, Any], diagnostics: Diagnostics) -> Any:
    """The route or target with the values of the policy that it names."""
    if not isinstance(value, Mapping) or "policy" not in value:
        return value
    own = {key: item for key, item in value.items() if key != "policy"}
    wanted = value["policy"]
    here = (*place, "policy")
    policy = known.get(wanted) if isinstance(wanted, str) else None
    if not isinstance(policy, Mapping):
        diagnostics.add(
            here, "E274", f'{place[0]} "{place[1]}": no policy named "{wanted}"', suggest_name(str(wanted), known)
        )
        return own
    added = {key: item for key, item in policy.items() if key in _POLICY_KEYS[str(place[0])] and key not in own}
    for key in added:
        location = diagnostics.source_map.require_location(("policy", wanted, key))
        diagnostics.source_map.add(
            (*place, key),
            *location,
            Expansion(location, diagnostics.source_map.require_location(here), given=False, exact=True),
        )
    return {**own, **added}
