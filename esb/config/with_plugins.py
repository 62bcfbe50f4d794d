"""Loads the plugins of a configuration, and the last configuration that ran with its plugins."""

import os
from pathlib import Path

from esb.config.file_paths import find_config, plugins_folder
from esb.config.loader import load_earlier
from esb.config.locations import decode_names, read_last_good, restore_config
from esb.config.model import Config
from esb.config.names.binding import bind
from esb.errors import ConfigError
from esb.plugin.registry import Registry, load_plugins


def load_config_plugins(file: Path, text: str | None = None) -> Registry:
    """The plugins for a configuration that is not loaded yet, including the folder `[bus] plugins`. `text` replaces the
    content of the file."""
    folder = plugins_folder(file, text)
    return load_plugins(folder if folder is not None and folder.is_dir() else None, config_file=file)


def load_last_good(file: Path | None) -> tuple[Config, Registry] | None:
    """The last configuration that ran from the same file, in the same folder and store; None when there is none.
    After an upgrade it may have `errors`."""
    try:
        path = find_config(file, os.environ)
        snapshot = read_last_good(path)
        if snapshot is None:
            return None
        registry = load_config_plugins(path, snapshot.texts[path.name])
        return load_earlier(path, registry, snapshot), registry
    except ConfigError:
        return None


def load_definition(file: Path, registry: Registry, definition: bytes, folder: Path) -> Config:
    """Loads a configuration from its copy in the store, with the stored names that its renamed routes and targets had
    when it ran.

    Its other files are written into `folder`, which must exist as long as the configuration is used. Raises
    ConfigError.
    """
    loaded = load_earlier(file, registry, restore_config(definition, folder))
    return bind(loaded, decode_names(definition))
