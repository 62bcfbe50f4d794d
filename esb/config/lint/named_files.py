"""Warns of files that the configuration names, and that are first opened at a connection. They are no errors, because
the check may run on another machine than the bus."""

import os
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from esb.config.file_paths import overlay_path
from esb.config.model import Config
from esb.config.sections.option_values import leaves
from esb.config.specs.components import ComponentSpec, Place
from esb.config.toml.answers import offer_replacements
from esb.config.toml.diagnostics import Diagnostics, message_prefix
from esb.config.toml.writer import format_value
from esb.config.ways import steps_of_routes
from esb.errors import Problem

CERTIFICATE_KEYS: Final = ("ca", "cert", "key", "client_ca")
"""The keys of `tls` that name files."""


def find_missing_files(config: Config) -> list[Problem]:
    """One warning for each place that names a file which cannot be read here."""
    problems = []
    for place, folder, name in dict.fromkeys((*_of_components(config), *_of_sections(config))):
        path = folder / name.replace("\0", "")
        if not os.access(path, os.R_OK):
            state = "cannot be read" if os.path.lexists(path) else "does not exist"
            hint = "correct the path, which starts at the folder of the configuration"
            problem = Problem("W511", f'"{name}" {state} on this machine', hint, severity="warning")
            prefixed = replace(problem, message=message_prefix(place) + problem.message)
            problems.append(locate_at_cell(config, place, problem) or config.locate(place, prefixed))
    return problems


def locate_at_cell(config: Config, place: Place, problem: Problem) -> Problem | None:
    """Returns the problem at the cell of a row, if that cell is the whole value at this place; else None."""
    row = config.rows.get(str(place[1]))
    location = None if config.source_map is None else config.source_map.location(place)
    if row is None or location is None:
        return None
    written = dict(leaves(config.row_templates[row.template].parts, ("template", row.template))).get(location.path)
    column = next((column for column in row.values if written == f"${{{column}}}"), None)
    if column is None:
        return None
    return config.locate((*row.place, column), replace(problem, message=f"{column}: {problem.message}"))


def warn_of_environment_path(spec: ComponentSpec, config: Config, diagnostics: Diagnostics) -> None:
    """Reports W278 if the environment's file sets a relative path for a component of an included file. That path starts
    in the folder of the included file, which is easy to miss.
    """
    if spec.folder is None or not config.environment or spec.component.reach is None:
        return
    place = (*spec.place, spec.component.name)
    overlay = overlay_path(config.file, config.environment)
    path = next(iter(spec.component.reach(spec.options).writes), None)
    is_replaced = diagnostics.source_map.require_location(place).file.name == str(overlay)
    if is_replaced and path and not path.startswith(("/", "..")):
        message = f'{message_prefix(place)}"{path}" means {spec.folder / path}, beside the included file'
        main_folder = Path(os.path.relpath(config.folder, config.folder / spec.folder))
        answers = [
            (format_value(str(main_folder / path)), "for the folder beside the main file"),
            (format_value(str(main_folder / spec.folder / path)), "to keep that folder"),
        ]
        diagnostics.block(place, "W278", message, offer_replacements(answers, "the path"))


def _of_components(config: Config) -> Iterator[tuple[Place, Path, str]]:
    """Yields the place, base folder and name of each file that an adapter reads, and of each TLS file of a step. A step
    opens its other files when it is checked, but not those for the connection to a schema registry.
    """
    for spec in (*config.adapters, *steps_of_routes(config)):
        component = spec.component
        declared = component.reach(spec.options).reads if component.reach and component.kind != "step" else ()
        if component.kind == "step" and spec.option("codec_options") is None and spec.option("tls") is None:
            continue
        for path, value in leaves(spec.options, all_fields=True):
            is_certificate = path[-2:-1] == ("tls",) and path[-1] in CERTIFICATE_KEYS
            if isinstance(value, str) and value and (is_certificate or value in declared):
                key = component.name if path[0] == component.main else path[0]
                inner = path[1:] if key == "codec_options" else (key, *path[1:])
                yield (*spec.place, *inner), config.folder_of(spec), value


def _of_sections(config: Config) -> Iterator[tuple[Place, Path, str]]:
    """Yields the place, base folder and name of each certificate or key file in the bus's own sections."""
    for section in ("bus", "listener", "notify", "auth", "lookup"):
        for place, value in leaves(config.raw_values.get(section), (section,)):
            key = str(place[-1]).removeprefix("broker_")
            is_file = key == "ca" or (key in CERTIFICATE_KEYS and (key != place[-1] or str(place[-2]).endswith("tls")))
            if is_file and isinstance(value, str) and not value.startswith(("secret:", "env:", "credential:")):
                folder = config.source_map.folder(place) if section == "auth" and config.source_map else config.folder
                yield place, folder, value.removeprefix("file:")
