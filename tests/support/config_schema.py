"""The schema that `esb check --schema` prints, asked as an editor does."""

import tomllib

import jsonschema_rs
import msgspec
from support.small_configs import registry

from esb.config.tools.json_schema import build_schema

_VALIDATOR = jsonschema_rs.validator_for(build_schema(registry()))


def fits(text: str) -> bool:
    """Whether an editor finds a configuration right; dates are texts to a schema."""
    return bool(_VALIDATOR.is_valid(msgspec.json.decode(msgspec.json.encode(tomllib.loads(text)))))
