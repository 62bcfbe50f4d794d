"""Keeps the plain texts of earlier releases in options that have become templates."""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from esb.config.model import Config
from esb.config.sections.expressions import ExpressionChecker
from esb.config.specs.targets import TargetSpec
from esb.config.toml.diagnostics import Diagnostics, message_prefix
from esb.config.toml.writer import format_value
from esb.message.config_format import ConfigFormat
from esb.plugin.option_types import FolderTemplate
from esb.plugin.registry import Registry

_GUID: Final = re.compile(r"\{[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}\}(?!\})", re.IGNORECASE)
"""One that has only digits would be a valid subtraction."""
_ONLY_DIGITS: Final = re.compile(r"\{[\d\s.-]+\}(?!\})")
"""A name such as `{2026-01}`, which would be computed."""


def with_plain_texts(config: Config, registry: Registry, diagnostics: Diagnostics) -> Config:
    """Keeps format 1's plain strings in target options that have since become templates.

    In the returned configuration each of the `texts_in_format_1` that is no valid template is a `str`, which nothing
    fills or checks as a template. A text with a brace gets a warning, however it is read.
    """
    has_texts = any(target.component.texts_in_format_1 for target in config.targets.values())
    if ConfigFormat(config.format).applies("plain_options") or not has_texts:
        return config
    checker = ExpressionChecker(config, registry, diagnostics)
    return replace(config, targets={name: _read(spec, checker, diagnostics) for name, spec in config.targets.items()})


def with_plain_folders(config: Config, registry: Registry, diagnostics: Diagnostics) -> Config:
    """Returns the configuration in which a target's folder is a plain `str` unless it can be filled as a template.
    Folders were plain texts in both formats, so that is no error.
    """
    targets = dict(config.targets)
    for name, target in config.targets.items():
        text = target.main_value
        if not isinstance(text, FolderTemplate):
            continue
        place = (*target.place, target.component.name)
        if target.component.trusted and _leaves_project(config, target):
            message = f"{message_prefix(place)}.. leads out of the folder of the configuration"
            diagnostics.add(place, "E240", message, "write an absolute path")
        if "{" in text or "}" in text:
            if _GUID.search(text) or not ExpressionChecker(config, registry, diagnostics).is_template(text):
                reason = "it is not a valid template"
                hint = "correct the expression, or write {{ and }} for braces"
            elif _ONLY_DIGITS.search(text):
                reason = "a number is not a placeholder"
                hint = "write {{ and }} for braces"
            elif target.batch is not None:
                reason = "a batch has one folder for all its messages"
                hint = "use a gather step in place of batch"
            else:
                diagnostics.folder_templates.add(place)
                if os.path.isdir(config.folder_of(target) / text):  # noqa: PTH112 - Path raises for a name that is too long
                    message = (
                        f"{message_prefix(place)}a folder with these braces in its name exists, "
                        "but the files do not go there, because the braces are filled as placeholders"
                    )
                    diagnostics.warn(place, "W962", message, "double each brace to use that folder, or rename it")
                continue
            diagnostics.warn(place, "W962", f"{message_prefix(place)}the folder keeps its braces: {reason}", hint)
        targets[name] = replace(target, options=replace(target.options, **{target.component.main: str(text)}))
    return replace(config, targets=targets)


def _leaves_project(config: Config, target: TargetSpec) -> bool:
    folder = Path(target.main_value.replace("\0", ""))
    reached = Path(os.path.relpath(config.folder_of(target).resolve() / folder, config.folder.resolve()))
    return folder.parts[:1] == reached.parts[:1] == ("..",)


def _read(target: TargetSpec, checker: ExpressionChecker, diagnostics: Diagnostics) -> TargetSpec:
    """Decides for each option of a target that has become a template (`texts_in_format_1`) whether its value is one.
    Returns the target with a plain `str` for each that is no valid template. Warns of each text with a brace.
    """
    plain: dict[str, str] = {}
    for option in target.component.texts_in_format_1:
        if (text := getattr(target.options, option)) is None:
            continue
        has_brace = "{" in text or "}" in text
        is_template = has_brace and not _GUID.search(text) and checker.is_template(text)
        if not is_template:
            plain[option] = str(text)
        if has_brace:
            place = (*target.place, option)
            escaped = format_value(text.replace("{", "{{").replace("}", "}}"))
            found = (
                "is a template, so its braces are filled. Version 0.3 sent it as it is"
                if is_template
                else "is not a valid template, and is sent as it is"
            )
            hint = f"for the string itself write {option} = {escaped} with esb = 2"
            diagnostics.warn(place, "W431", f"{message_prefix(place)}{option} {found}", hint)
    return replace(target, options=replace(target.options, **plain))
