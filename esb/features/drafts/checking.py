"""The only way from a draft to a configuration: hidden values are put back, the guard runs, then the loader."""

import asyncio
import os
import re
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from esb.admin.changes.config_view import mask_of, mask_value
from esb.admin.changes.findings import require_answers_and_no_errors
from esb.admin.changes.rule_check import require_no_new_breach
from esb.admin.request_parsing import DraftOutdated
from esb.config.file_paths import plugins_folder, relative_name
from esb.config.loader import load, load_with_problems
from esb.config.model import Config
from esb.config.rules import check_rules
from esb.engine.bus import Bus
from esb.errors import ConfigError, Problem
from esb.features.drafts.disk_state import DiskState, read_disk_state, stage_companions
from esb.features.drafts.draft import ConfigDraft
from esb.features.drafts.new_files import find_taken, select_lookups
from esb.features.drafts.text.guard import guard_draft
from esb.features.drafts.text.hidden_texts import HiddenTexts, WrittenValue
from esb.plugin.registry import is_unchanged

_CONSTANT: Final = re.compile(r"""\s*("([^"\\]|\\.)+"|'([^'\\]|\\.)+')\s*""")
_USER_ONLY: Final = re.compile(r"^((?:postgres(?:ql)?|mariadb|mysql|sftp|ftps?)://)[\w.-]+@")
"""A user without a password. With other schemes, such as https, that name may be a token."""
_FIELD_PATH: Final = re.compile(r"body(\.\w+|\[[^\]]*\])+")
"""As in `tokenize = ["body.iban"]`, whose key looks like that of a secret."""


class CheckedDraft(Struct, frozen=True):
    """The result of loading the configuration with a draft.

    `disk` has the files that the draft builds on. `config` is None when there are errors.
    """

    disk: DiskState
    config: Config | None
    problems: Sequence[Problem]

    def require_config(self) -> Config:
        """Returns the loaded configuration. Raises ConfigError if the draft has errors."""
        if self.config is None:
            raise ConfigError([problem for problem in self.problems if problem.severity == "error"])
        return self.config


def find_hidden(bus: Bus, file: str, text: str) -> HiddenTexts:
    """Finds the secret values in the text of a configuration file. Raises DraftOutdated if it is not TOML."""
    mask = mask_of(bus)

    def is_secret(item: WrittenValue) -> bool:
        section, key = item.role
        is_computed = section == "map" and not _CONSTANT.fullmatch(str(item.value))
        is_computed = is_computed or ("do" in item.place and _FIELD_PATH.fullmatch(str(item.value)) is not None)
        names_field = is_computed or section in ("lookup", "decision") or key == "key" or "keys" in item.place
        key = "password" if section == "secrets" else "" if names_field else key
        value = _USER_ONLY.sub(r"\1", item.value) if isinstance(item.value, str) else item.value
        return bool(mask_value(key, value, mask) != value)

    try:
        return HiddenTexts(text, file, is_secret)
    except ConfigError as error:
        raise DraftOutdated(
            f"{file} on disk has an error in line {error.problems[0].line}. Correct that file"
        ) from None


def is_writable(path: Path) -> bool:
    path = path.resolve()
    return os.access(path, os.W_OK) and os.access(path.parent, os.W_OK)


async def check_draft(bus: Bus, draft: ConfigDraft) -> CheckedDraft:
    """Checks a draft: loads the running configuration with the draft's text, and opens its steps.

    Secret values are hidden in the returned problems. Raises DraftOutdated.
    """
    disk = await read_disk_state(bus)
    hidden = await asyncio.to_thread(lambda: [find_hidden(bus, name, text) for name, text in disk.texts.items()])
    config: Config | None
    try:
        loaded, problems = await asyncio.to_thread(_load, bus, draft, disk)
        await require_no_new_breach(bus, loaded)
        await require_answers_and_no_errors(loaded, bus.registry)
        config = loaded
    except ConfigError as error:
        config = None
        problems = list(error.problems)
    mask = mask_of(bus)

    def hide(text: str) -> str:
        for item in hidden:
            text = item.hide_in(text)
        return mask.text(text)

    shown = [
        replace(
            item,
            message=hide(item.message),
            hint=hide(item.hint),
            file=item.file and relative_name(Path(item.file), bus.config.folder),
        )
        for item in problems
    ]
    return CheckedDraft(disk, config, shown)


def _load(bus: Bus, draft: ConfigDraft, disk: DiskState) -> tuple[Config, list[Problem]]:
    """Checks that a draft names nothing forbidden, loads the configuration with it, and returns that with its warnings.
    Raises ConfigError.
    """
    if draft.template:
        hint = "add a row to a lookup with this template, or write the route into a file. Then discard this draft"
        raise ConfigError(Problem(DraftOutdated.code, "a request from the form of a template cannot be applied", hint))
    file = bus.config.file
    registry = bus.registry
    if not is_unchanged(registry, plugins_folder(file)):
        raise ConfigError(Problem(DraftOutdated.code, "the plugins on disk have changed", "apply them first"))
    if conflicts := list(_find_conflicts(draft, disk)):
        raise ConfigError(conflicts)
    texts = {**disk.texts, draft.file: find_hidden(bus, draft.file, draft.base).restore(draft.text)}
    guard_draft(file, registry, disk.texts, texts)
    if taken := find_taken(bus.config.folder, draft.files):
        raise ConfigError(Problem(DraftOutdated.code, f"{taken[0]} has been created on disk since the draft began"))
    new_lookups = select_lookups(draft.files)
    folder = stage_companions(bus.config, disk)
    config, problems = load_with_problems(file, registry, texts, folder, new_lookups=new_lookups)
    if config is None or any(item.severity == "error" for item in problems):
        # This raises, unless only this machine lacks something.
        config = load(file, registry, text_overrides=texts, snapshot_folder=folder, new_lookups=new_lookups)
    verdict = check_rules(config, bus.clock.now())
    return config, [*problems, *(replace(item, severity="warning") for item in verdict.problems)]


def _find_conflicts(draft: ConfigDraft, disk: DiskState) -> Iterator[Problem]:
    """Yields a problem for each change that applying the draft would overwrite, or apply as well."""
    hint = "an admin must apply it first, or undo it in the file"
    for name in disk.edited:
        if name in disk.edited_later:
            yield Problem(DraftOutdated.code, disk.superseded.describe_later_edit(name), hint)
        elif name != draft.file:
            yield Problem(DraftOutdated.code, f"a change on disk is not applied yet, in {name}", hint)
    if draft.file not in disk.edited_later and disk.texts.get(draft.file) != draft.base:
        if draft.file in disk.edited:
            yield Problem(DraftOutdated.code, f"{draft.file} has changed on disk, and is not applied", hint)
        else:
            yield Problem(DraftOutdated.code, f"{draft.file} has changed since the draft began")


def with_line_ends(text: str, model: str) -> str:
    """Converts a text to the line ends that most lines of `model` have. A browser sends CRLF."""
    return text.replace("\r\n", "\n").replace("\n", "\r\n" if model.count("\r\n") * 2 > model.count("\n") else "\n")
