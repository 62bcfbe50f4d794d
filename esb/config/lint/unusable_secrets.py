"""Finds the secrets that exist on this machine, but cannot be read or used. A missing secret is no finding, because the
check may run on another machine than the bus."""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import NamedTuple

from esb.config.lint.remotes import list_secret_names
from esb.config.lint.trial_open import distinct_steps
from esb.config.model import Config
from esb.config.specs.components import ComponentSpec
from esb.errors import ConfigError, EsbError, Problem, SecretMissing
from esb.keys import parse_keys
from esb.plugin.context import Context
from esb.plugin.option_types import Secret
from esb.redaction import Secrets, printable, trying_secrets


class SecretUse(NamedTuple):
    """One use of `secret:NAME`. `check` raises EsbError if the value does not suit that use."""

    reference: str
    check: Callable[[], object]


def list_secret_uses(config: Config, context_of: Callable[[ComponentSpec, str], Context]) -> Iterator[SecretUse]:
    """Yields the uses by the keys of the bus, and by each source, target and step that has `check_secret`."""
    secrets = Secrets(config.secrets, config.folder)
    for reference in filter(None, (config.bus.encrypt, config.bus.audit_key)):
        yield SecretUse(reference, partial(_check_keys, secrets, reference))
    for spec in (*config.adapters, *(step for _, step in distinct_steps(config))):
        if (check := spec.component.check_secret) is not None:
            context = context_of(spec, "check")
            for name in sorted(list_secret_names(spec.options)):
                secret = Secret(f"secret:{name}")
                yield SecretUse(secret, partial(check, secret, spec.options, context))


def _check_keys(secrets: Secrets, reference: str) -> None:
    parse_keys(secrets.read(reference), reference)


def find_unusable_secrets(config: Config, uses: Iterable[SecretUse]) -> list[Problem]:
    """Returns at most one problem for each secret, at its line in `[secrets]`."""
    secrets = Secrets(config.secrets, config.folder)
    checks = defaultdict[str, list[Callable[[], object]]](list)
    for use in uses:
        checks[use.reference].append(use.check)
    existing = filter(secrets.exists, config.secrets)
    with trying_secrets():
        found = {name: _try_secret(secrets, name, checks[f"secret:{name}"]) for name in existing}
    return [config.locate(("secrets", name), problem) for name, problem in found.items() if problem is not None]


def _try_secret(secrets: Secrets, name: str, checks: Sequence[Callable[[], object]]) -> Problem | None:
    try:
        secrets.read(name)
        for check in checks:
            check()
    except SecretMissing as error:
        if isinstance(error.__cause__, PermissionError):
            hint = "make sure that the user of the bus may read it"
            return Problem("W511", printable(str(error)), hint, severity="warning")
        return Problem(SecretMissing.code, printable(str(error)))
    except ConfigError as error:
        fault = error.problems[0]
        return Problem(SecretMissing.code, f'secret "{name}" cannot be used: {fault.message}', fault.hint)
    except EsbError as error:
        return Problem(SecretMissing.code, f'secret "{name}" cannot be used: {error}')
    return None
