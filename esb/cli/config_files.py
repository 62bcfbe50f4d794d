"""Loads the configuration and its plugins for a command."""

import os
from pathlib import Path

import click

from esb.cli.output import CommandError
from esb.config.file_paths import find_config
from esb.config.loader import load
from esb.config.model import Config
from esb.config.with_plugins import load_config_plugins as load_config_plugins
from esb.config.with_plugins import load_last_good as load_last_good
from esb.errors import ConfigError
from esb.network.egress import enforce_egress
from esb.plugin.registry import Registry


class PluginUnavailable(CommandError):
    """The configuration is invalid, and a plugin failed to load that may load at a later attempt."""


def load_config(file: Path | None, *, tested: bool = False) -> tuple[Config, Registry]:
    """The configuration and its plugins, with `tested` also the files of its tests. Ends with 2 and all errors when it
    is invalid. Its `[bus] egress` holds for the rest of the command."""
    registry = None
    try:
        path = find_config(file, os.environ)
        registry = load_config_plugins(path)
        config = load(path, registry, include_tests=tested)
    except ConfigError as error:
        if registry is not None and any(plugin.may_load_later for plugin in registry.plugins):
            raise PluginUnavailable(str(error), 2) from error
        raise CommandError(str(error), 2) from error
    if (command := click.get_current_context(silent=True)) is not None:
        command.with_resource(enforce_egress(config.bus.egress))
    return config, registry
