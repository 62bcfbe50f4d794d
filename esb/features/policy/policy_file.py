"""Reads `policy.toml`: rules, and waivers that end."""

import os
from collections.abc import Mapping, Sequence
from datetime import date
from pathlib import Path
from typing import Any, Final, Literal

from msgspec import Struct, field

from esb.config.head import bus_time_zone
from esb.config.model import Config
from esb.config.specs.components import Place
from esb.config.toml import structs, syntax
from esb.config.toml.diagnostics import Diagnostics, SourceMap, TomlFile, suggest_name
from esb.errors import ConfigError, Problem
from esb.expressions import Environment, ExpressionProblems, ExpressionProgram

POLICY_NAME: Final = "policy.toml"
MAX_POLICY_BYTES: Final = 1_000_000

Subject = Literal["route", "target", "bus"]


class RuleSpec(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """One `[rule.NAME]`: `check` must be true for each route or target, or for the bus, where `when` is true."""

    about: str = ""
    subject: Subject = field(name="for", default="route")
    when: str = "true"
    check: str
    severity: Literal["error", "warning"] = "error"


class HouseRule(Struct, frozen=True):
    """A rule of `policy.toml`, with its compiled conditions."""

    name: str
    spec: RuleSpec
    when: ExpressionProgram
    check: ExpressionProgram


class RuleWaiver(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """One `[[waive]]`: the rule does not apply at one place, up to and including a day."""

    rule: str
    at: str
    reason: str
    until: date


class Policy(Struct, frozen=True):
    """The rules and waivers of `policy.toml`. `source_map` has their places in the file."""

    rules: Sequence[HouseRule]
    waivers: Sequence[RuleWaiver]
    source_map: SourceMap


def has_policy(config: Config) -> bool:
    """Whether `policy.toml` is beside the configuration. A broken link counts. A file of this name that is a part of
    the configuration does not.
    """
    return POLICY_NAME not in config.file_texts and os.path.lexists(config.folder / POLICY_NAME)


def read_policy(config: Config) -> Policy:
    """The rules beside a configuration, in its time zone. Raises ConfigError with every error."""
    folder = config.folder
    file = folder / POLICY_NAME
    text = _read_text(file)
    content = syntax.parse(text, str(file))
    diagnostics = Diagnostics(SourceMap())
    diagnostics.source_map.main = TomlFile(str(file), folder, text)
    for key in content.keys() - {"rule", "waive"}:
        hint = f"{POLICY_NAME} has only [rule.NAME] and [[waive]]"
        diagnostics.add((key,), "E110", f'unknown section or key "{key}"', hint, key=True)
    sections = content.get("rule", {})
    listed = content.get("waive", [])
    if not isinstance(sections, dict) or not all(isinstance(value, dict) for value in sections.values()):
        diagnostics.add(("rule",), "E112", "each rule must be a section with a name", "write [rule.NAME]", key=True)
    if not isinstance(listed, list) or not all(isinstance(value, dict) for value in listed):
        diagnostics.add(("waive",), "E112", "waive must be a list of sections", "write [[waive]]", key=True)
    if not diagnostics.problems and not sections:
        raise ConfigError(
            Problem("E111", f"{POLICY_NAME} has no rule", "write [rule.NAME], or remove the file", file=str(file))
        )
    if not diagnostics.problems:
        rules = [_read_rule(name, value, config, diagnostics) for name, value in sections.items()]
        waivers = [_read_waiver(value, ("waive", at), sections, diagnostics) for at, value in enumerate(listed)]
        if not diagnostics.problems:
            return Policy(list(filter(None, rules)), list(filter(None, waivers)), diagnostics.source_map)
    raise ConfigError(diagnostics.sorted())


def _read_text(file: Path) -> str:
    try:
        if not file.is_file() or file.stat().st_size > MAX_POLICY_BYTES:
            raise ConfigError(Problem("E103", f"{file} must be a regular file of at most 1 MB", file=str(file)))
        return syntax.decode(file.read_bytes(), str(file))
    except OSError as error:
        raise ConfigError(Problem("E103", f"{file} cannot be read: {error.strerror}", file=str(file))) from None


def _read_rule(name: str, value: Mapping[str, Any], config: Config, diagnostics: Diagnostics) -> HouseRule | None:
    spec = structs.convert(value, RuleSpec, ("rule", name), diagnostics)
    if spec is None:
        return None
    # Plain CEL: if a misspelt field counted as no value, it would switch its rule off without a word.
    environment = Environment(zone=bus_time_zone(config), variables=frozenset({spec.subject, "bus"}), plain_cel=True)
    when = _compile(environment, spec.when, ("rule", name, "when"), diagnostics)
    check = _compile(environment, spec.check, ("rule", name, "check"), diagnostics)
    return None if when is None or check is None else HouseRule(name, spec, when, check)


def _compile(environment: Environment, text: str, place: Place, diagnostics: Diagnostics) -> ExpressionProgram | None:
    try:
        return environment.compile(text)
    except ExpressionProblems as error:
        for finding in error.findings:
            diagnostics.add(place, finding.code, finding.message, finding.hint, offset=finding.offset)
        return None


def _read_waiver(
    value: Mapping[str, Any], place: Place, rules: Mapping[str, Any], diagnostics: Diagnostics
) -> RuleWaiver | None:
    waiver = structs.convert(value, RuleWaiver, place, diagnostics)
    if waiver is not None and waiver.rule not in rules:
        diagnostics.add((*place, "rule"), "E251", f'there is no rule "{waiver.rule}"', suggest_name(waiver.rule, rules))
    if waiver is not None and not waiver.reason.strip():
        diagnostics.add((*place, "reason"), "E251", "a waiver needs reason", "say why the rule does not apply yet")
    return waiver
