"""The descriptions of the keys of `routes.toml`, for the editor's schema and the manual."""

import tomllib
from collections.abc import Mapping
from functools import cache
from importlib.resources import files

import msgspec


@cache
def read_words() -> Mapping[str, Mapping[str, Mapping[str, str]]]:
    """words.toml by section and key: `about`, `example`, and `type` and `default` for keys without a Struct."""
    text = (files("esb.config.tools") / "words.toml").read_text("utf-8")
    return msgspec.convert(tomllib.loads(text), dict[str, dict[str, dict[str, str]]])
