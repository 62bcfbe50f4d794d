"""The order key of a target that overwrites. It is made of the planned delivery, so it cannot fail a message."""

from collections.abc import Callable, Mapping

from esb.config.sections.overwrites import names_of_values
from esb.expressions import Environment
from esb.message.values.value_rules import key_of
from esb.plugin.component import OverwrittenKey
from esb.plugin.loop_affinity import loop_bound
from esb.plugin.registry import is_shipped_file

FindKey = Callable[[Mapping[str, str], bytes], str | None]
"""Returns the order key for the values and the body of a delivery; None for no order."""


def compile_overwrite_key(key: OverwrittenKey, environment: Environment) -> FindKey:
    """Compiles the function that gives a delivery the key of the record that it overwrites.

    Each key begins with "=", so that none is taken for that of a routing slip. Capitals do not count: two records with
    one key only wait for each other, but one record with two keys has no order."""
    if callable(key):
        of_body = key if is_shipped_file(getattr(key, "__module__", "")) else loop_bound(key)

        def find_in_body(values: Mapping[str, str], body: bytes) -> str | None:
            record = of_body(body)
            return None if record is None else f"={record}"

        return find_in_body
    names = [name for template in key for name in names_of_values(template, environment)]

    def find_in_values(values: Mapping[str, str], body: bytes) -> str:
        parts = [key_of(values.get(name, "")) for name in names]
        return "=" + "/".join(parts).casefold()

    return find_in_values
