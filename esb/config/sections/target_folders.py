"""Checks the folder of a target, and decides whether it is a template."""

import os
import re
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from esb.config.model import Config
from esb.config.specs.targets import TargetSpec
from esb.config.toml.diagnostics import Diagnostics, message_prefix
from esb.plugin.option_types import FolderTemplate

_NUMBER: Final = re.compile(r"\{[\d\s.-]+\}(?!\})")
"""A name such as `{2026-01}`, or a GUID of digits, which would be computed as a subtraction."""


def check_target_folders(config: Config, diagnostics: Diagnostics) -> None:
    """Reports a folder that leads out of the project, and a number in braces."""
    for target in config.targets.values():
        text = target.main_value
        if not isinstance(text, FolderTemplate):
            continue
        place = (*target.place, target.component.name)
        if target.component.trusted and _leaves_project(config, target):
            message = f"{message_prefix(place)}.. leads out of the folder of the configuration"
            diagnostics.add(place, "E240", message, "write an absolute path")
        if _NUMBER.search(text):
            message = f"{message_prefix(place)}a number is not a placeholder"
            diagnostics.add(place, "E112", message, "write {{ and }} for braces in the name of a folder")


def with_fixed_folders(config: Config) -> Config:
    """Returns the configuration in which a folder without braces is a plain `str`.

    Such a folder is not stored with each delivery, and is no part of the key of a replaced file.
    """
    targets = dict(config.targets)
    for name, target in config.targets.items():
        text = target.main_value
        if isinstance(text, FolderTemplate) and "{" not in text and "}" not in text:
            targets[name] = replace(target, options=replace(target.options, **{target.component.main: str(text)}))
    return replace(config, targets=targets)


def _leaves_project(config: Config, target: TargetSpec) -> bool:
    folder = Path(target.main_value.replace("\0", ""))
    if folder.parts[:1] != ("..",):
        return False
    reached = Path(os.path.relpath(config.folder_of(target).resolve() / folder, config.folder.resolve()))
    return reached.parts[:1] == ("..",)
