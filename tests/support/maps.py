"""Compiles maps from their tables, without a configuration."""

from collections.abc import Mapping
from typing import Any

from esb.config.maps.compiler import MapCompiler
from esb.config.maps.mapping import CompiledMap
from esb.config.sections.maps import read_maps
from esb.config.toml.diagnostics import Diagnostics, SourceMap
from esb.expressions import Environment


def compiled(environment: Environment, **maps: Mapping[str, Any]) -> CompiledMap:
    """The first of these maps."""
    diagnostics = Diagnostics(SourceMap())
    specs = read_maps(maps, diagnostics)
    assert not diagnostics.errors
    return MapCompiler(specs, environment).compile(next(iter(maps)))
