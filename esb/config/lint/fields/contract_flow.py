"""Compares the output of a route with the contract of its recipient: a target, a topic or a following route."""

import re
from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from esb.config.contracts.contract import field_path
from esb.config.contracts.known_fields import KnownFields
from esb.config.contracts.review import find_incompatibilities
from esb.config.lint.fields.unknown_fields import FieldAccessChecker
from esb.config.lint.fields.written_fields import WrittenBody, find_differences
from esb.config.map_fields import Each
from esb.config.marks import read_marks
from esb.config.model import Config
from esb.config.specs.components import Place, StepSpec
from esb.config.specs.routes import RecipientSpec, RouteSpec
from esb.config.toml.diagnostics import Diagnostics
from esb.errors import ConfigError, join_first

MAX_NAMED_FIELDS: Final = 3
"""Fields that one warning lists."""


class ContractFlow:
    """Compares the body that one route sends with the contract that each recipient accepts. `fields` knows the fields
    of a body after a contract or a map.
    """

    def __init__(self, config: Config, route: RouteSpec, diagnostics: Diagnostics, fields: FieldAccessChecker) -> None:
        self._config = config
        self._route = route
        self._diagnostics = diagnostics
        self._fields = fields
        self._prefix = f'route "{route.name}"{_owner_suffix(route.owner)}: '

    def check(self, to: RecipientSpec, known: KnownFields | None, output: WrittenBody) -> None:
        """Reports fields that differ from the fields that the recipient accepts."""
        contract, recipient, owner = self._accepted_contract(to)
        wanted = self._fields.fields_of_contract(contract) if contract else None
        if wanted is None:
            return
        where = f"{contract}, which {recipient}{_owner_suffix(owner)} accepts"
        self._report(to.place, known, output if to.route else replace(output, gets_namespaces=True), wanted, where)
        if known is None or known.declarer == wanted.declarer or not known.declarer.startswith("contract "):
            return
        if known == self._fields.fields_of_contract(known.declarer.removeprefix("contract ")):
            self._compare_contracts(
                to.place,
                known.declarer.removeprefix("contract "),
                contract,
                f"{self._prefix}a message that is valid for {known.declarer}",
                where,
            )

    def check_step(self, step: StepSpec, known: KnownFields | None, output: WrittenBody) -> None:
        """Warns of fields that a check within the route refuses. The check of `accepts` belongs to the recipient."""
        target = self._config.targets.get(str(step.place[1])) if step.place[0] == "target" else None
        if step.place[0] == "topic" or (target is not None and target.accepts and step is target.do[-1]):
            return
        if (wanted := self._fields.fields_of_contract(str(step.effect.contract))) is not None:
            place = (*step.place, step.component.name)
            where = f"{step.effect.contract}, which this step checks"
            self._report(place, known, output, replace(wanted, is_certain=False), where)

    def _report(
        self, place: Place, known: KnownFields | None, output: WrittenBody, wanted: KnownFields, where: str
    ) -> None:
        differences = find_differences(known, output, wanted, self._config.namespaces)
        for declarer, path, kind, text, is_certain, hint in differences:
            if kind == "absent" and _has_gap(self._config, declarer.removeprefix("map "), path):
                continue
            message = f"{self._prefix}according to {declarer}, {field_path(path)} {text} for {where}"
            if is_certain and wanted.is_certain:
                self._diagnostics.add(place, "E375", message, hint or "correct the map or the contract")
            else:
                self._diagnostics.warn(
                    place,
                    "W359",
                    message,
                    hint
                    or "correct the map or the contract, or such a message is treated as invalid data of this route",
                )

    def _accepted_contract(self, to: RecipientSpec) -> tuple[str, str, str]:
        """Returns the name of the contract that a target, topic or following route requires, a label for that
        recipient, and its owner. The contract is "" when there is none, or when messages that break it go on.
        """
        target = self._config.targets.get(to.target or "")
        topic = self._config.topics.get(to.topic or "")
        goes_on = self._route.bad.kind == "note"
        if topic is not None:
            return "" if goes_on else topic.contract or "", f"topic {to.topic}", topic.owner
        if target is not None:
            return "" if goes_on else target.accepts or "", f"target {target.name}", target.owner
        following = self._config.routes.get(to.route or "")
        if following is None:
            return "", "", ""
        for step in following.do:
            goes_on = (step.bad or following.bad).kind == "note"
            if step.effect.is_check and step.condition is None and not goes_on:
                return str(step.effect.contract), f"route {following.name}", following.owner
            if step.effect.body not in ("unwrapped", "read"):
                break
        return "", "", ""

    def _compare_contracts(self, place: Place, given: str, wanted: str, prefix: str, where: str) -> None:
        """Warns of messages that the one contract accepts and the other one rejects."""
        folder = self._config.contracts_folder
        compiled = self._config.compiled_schemas
        try:
            found = [
                change
                for direction, change in find_incompatibilities(folder, given, wanted, compiled)
                if direction == "backward" and change.is_certain
            ]
        except ConfigError, ValueError, OSError:
            return  # reported when the steps are opened
        changes = join_first([f"{change.place} {change.message}" for change in found], MAX_NAMED_FIELDS, "; ")
        if found:
            hint = "correct the map or the contract, or such a message is treated as invalid data of this route"
            self._diagnostics.warn(place, "W359", f"{prefix} may break {where}: {changes}", hint)


def _has_gap(config: Config, map_name: str, path: Sequence[str]) -> bool:
    """Whether a map, or one that it uses, has the comment `# GAP` at, above or below a field. W940 reports that, the
    contract stops each message, and an unfinished map must not keep the other routes from loading."""
    names = [map_name] if map_name in config.maps else []
    for name in names:
        values = (entry.value for entry in config.maps[name].entries)
        names += {value.map for value in values if isinstance(value, Each) and value.map in config.maps} - {*names}
    section = re.compile(rf"^\[map\.(?:{'|'.join(map(re.escape, names))})[].].*(?:\n(?!\[).*)*", re.MULTILINE)
    own = "\n".join(found for text in config.file_texts.values() for found in section.findall(text))
    gaps = (f"{mark.path.replace('[]', '')}." for mark in read_marks(own) if mark.kind == "GAP")
    place = ".".join([*path, ""])
    return any(gap.startswith(place) or place.startswith(gap) for gap in gaps)


def _owner_suffix(owner: str) -> str:
    return f" ({owner})" if owner else ""
