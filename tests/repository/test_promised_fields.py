"""The fields of responses and of `--json`, and the metrics with their labels, stay as their snapshots have them.

`ESB_WRITE_SNAPSHOTS=1` adds new lines. It never removes or changes one, since programs of users may depend on it."""

import json
import logging
import os
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, NotRequired, TypedDict

import click
import pytest
from msgspec import Struct, field
from prometheus_client.core import GaugeMetricFamily
from prometheus_client.parser import text_string_to_metric_families
from support.promised_fields.json_fields import join_types, list_json_fields
from support.promised_fields.printed_types import list_printed_types
from support.small_configs import BEGIN

from esb import cli
from esb.admin.api.merge_rules import Gaps
from esb.admin.control_bus import create_control_bus
from esb.admin.endpoints import list_endpoints
from esb.admin.held.dead_letter_commands import HeldList
from esb.admin.held.dead_letter_details import HeldDetails
from esb.admin.monitoring import status_gauges
from esb.admin.monitoring.bus_status import BusStatus
from esb.admin.monitoring.metrics import Metrics
from esb.admin.monitoring.status import read_status
from esb.admin.monitoring.status_part import esb_status
from esb.cli.logging_setup import FIELDS, JsonFormatter
from esb.features.workers.workers_api import merge_metrics
from esb.hooks import call_hook
from esb.testing.harness import open_harness

SNAPSHOTS = Path(__file__).with_name("snapshots")
OWN_OUTPUTS = {
    "esb eval": object,
    "esb held": HeldList,
    "esb held export": HeldDetails,
}
"""The types of the commands that do not print their JSON through `print_response` or `print_json`."""


def list_breaks(promised: Mapping[str, str], found: Mapping[str, str]) -> list[str]:
    return [
        f"{name} was {kind}, and is now {found[name]}" if name in found else f"{name} is gone"
        for name, kind in promised.items()
        if found.get(name) != kind
    ]


def check_snapshot(name: str, found: Mapping[str, str]) -> None:
    """Each line of the file has the name of a value, and what that value is."""
    file = SNAPSHOTS / f"{name}.txt"
    promised = dict(line.rsplit(": ", 1) for line in file.read_text().splitlines())
    if os.environ.get("ESB_WRITE_SNAPSHOTS"):
        promised = {**found, **promised}
        file.write_text("".join(f"{key}: {promised[key]}\n" for key in sorted(promised)))
    if breaks := list_breaks(promised, found):
        advice = f"Programs of users may depend on these. Restore them, or edit {file.name} if no release has had them."
        pytest.fail("\n".join([*breaks, advice]), pytrace=False)
    if added := [f"{key} is new" for key in found if key not in promised]:
        advice = (
            f"Later versions must keep these. To add them to {file.name}, run this test with ESB_WRITE_SNAPSHOTS=1."
        )
        pytest.fail("\n".join([*added, advice]), pytrace=False)


def describe_types(types: Mapping[str, Any]) -> dict[str, str]:
    return {f"{name} {path}": words for name, kind in types.items() for path, words in list_json_fields(kind)}


def test_the_responses_of_the_admin_api_keep_their_fields() -> None:
    responses = {f"{item.method} {item.path}": item.response for item in list_endpoints()}
    check_snapshot("response_fields", describe_types({"Any response": Gaps, **responses}))


def list_json_commands(command: click.Command, name: str) -> Iterator[tuple[str, click.Command]]:
    if any("--json" in parameter.opts for parameter in command.params):
        yield name, command
    if isinstance(command, click.Group):
        context = click.Context(command)
        for word in command.list_commands(context):
            yield from list_json_commands(command.get_command(context, word), f"{name} {word}")


def describe_log_line() -> type:
    """The type of a line of `esb run --json`, from a record that has all fields."""
    extra = {**dict.fromkeys(FIELDS, "a"), "traceparent": f"00-{'1' * 32}-{'1' * 16}-01"}
    record = logging.makeLogRecord({"name": "esb", "exc_info": (OSError, OSError(), None), **extra})
    line = json.loads(JsonFormatter().format(record))
    return TypedDict("LogLine", {name: type(value) for name, value in line.items()}, total=False)


def test_each_command_keeps_the_fields_that_it_prints_as_json() -> None:
    own_outputs = {**OWN_OUTPUTS, "esb run": describe_log_line()}
    outputs = {}
    for name, command in list_json_commands(cli.esb, "esb"):
        types = [own_outputs[name]] if name in own_outputs else list(list_printed_types(command.callback))
        assert types, f"{name} has --json, but its output was not found. Print it with print_response."
        outputs[name] = join_types(types)
    check_snapshot("json_output_fields", describe_types(outputs))


async def test_the_features_add_only_declared_fields_to_the_status() -> None:
    """mypy cannot see this, and only the declared fields are in the snapshots."""
    async with open_harness(BEGIN) as harness:
        control = create_control_bus(harness.bus)
        added = {name for part in call_hook(esb_status) for name in await part.fields(control)}
    assert added
    assert added <= set(BusStatus.__annotations__)


class GaugeWithSample(GaugeMetricFamily):
    """A gauge that shows its labels also when the bus has no value for it."""

    def __init__(self, name: str, about: str, labels: list[str]) -> None:
        super().__init__(name, about, labels=labels)
        self.add_metric(["a"] * len(labels), 0)


def count_each_event() -> Metrics:
    metrics = Metrics()
    metrics.accepted("route", 1)
    metrics.duplicate("route")
    metrics.refused("route", "M230")
    metrics.delivered("route", "target", 1, 1)
    metrics.failed("route", "target", "transient")
    metrics.ended("route", "target", "dead")
    metrics.stalled("step", 1)
    return metrics


def describe_metrics(text: str) -> Iterator[tuple[str, str]]:
    """The series `_created` are left out, because the environment can switch them off."""
    for family in text_string_to_metric_families(text):
        assert family.samples, f"{family.name} has no sample, so its labels are unknown. Add it to count_each_event."
        for sample in family.samples:
            if not sample.name.endswith("_created"):
                yield sample.name, family.type
                yield from ((f"{sample.name} {label}", "label") for label in sample.labels)


async def test_the_metrics_keep_their_names_types_and_labels(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(status_gauges, "GaugeMetricFamily", GaugeWithSample)
    async with open_harness(BEGIN) as harness:
        control = create_control_bus(harness.bus)
        status = await read_status(control, {})
        gauges = [gauge for part in call_hook(esb_status) for gauge in await part.gauges(control, status)]
    text = count_each_event().render(status, gauges).decode()
    found = dict(describe_metrics(text))
    check_snapshot("metrics", found)
    with_workers = dict(describe_metrics(merge_metrics({"one": text})))
    assert with_workers == found | {f"{name} worker": "label" for name, kind in found.items() if kind != "label"}


def test_a_field_that_is_gone_or_has_another_type_is_a_break_and_a_new_one_is_none() -> None:
    promised = {".name": "string", ".count": "integer", ".at": "string"}
    found = {".title": "string", ".count": "integer or null", ".at": "string"}
    assert list_breaks(promised, found) == [".name is gone", ".count was integer, and is now integer or null"]


class Part(Struct):
    start: str | None = field(name="from")


class Whole(TypedDict):
    parts: dict[str, list[Part]]
    inner: NotRequired[Whole]


def test_nested_fields_are_listed_with_their_names_in_json() -> None:
    assert dict(list_json_fields(Whole)) == {
        ".": "object",
        ".inner": "object or absent",
        ".parts": "object",
        ".parts.*": "list",
        ".parts.*[]": "object",
        ".parts.*[].from": "string or null",
    }
