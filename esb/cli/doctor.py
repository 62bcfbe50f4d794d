"""`esb doctor`: checks the machine, the configuration, the stores, the broker, the nodes, the targets and safety."""

import asyncio
import os
import resource
import shutil
import sqlite3
import time
from collections.abc import Mapping
from pathlib import Path

import click
from msgspec.structs import replace

from esb.admin.changes.findings import require_answers
from esb.admin.changes.new_routes import try_bind
from esb.admin.monitoring.incidents import component_name, describe_members
from esb.cli.cli_part import Finding, list_doctor_checks
from esb.cli.config_files import load_config, load_last_good
from esb.cli.options import config_option, table_options
from esb.cli.output import CommandError, print_response, print_table
from esb.cli.safety_checklist import RULES, find_gaps
from esb.config.file_paths import find_config
from esb.config.model import Config
from esb.config.rules import find_rules
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.engine.store.reader import open_reader
from esb.engine.store.sqlite.locations import find_stores
from esb.engine.store.sqlite.machine_needs import NEW_SQLITE, file_system, list_lacks, nearest_existing
from esb.engine.store.sqlite.open_checks import DATABASE_NAME
from esb.errors import ConfigError, EsbError, SecretMissing
from esb.plugin.registry import Registry
lazy from esb.admin.monitoring.health import read_readiness
lazy from esb.admin.operation.targets import probe_target
lazy from esb.admin.request_types import TargetRequest
lazy from esb.admin.serializers import ProblemJson
lazy from esb.cli.client import NoResponse, call_http

WAL_BUG_FIXED = (3, 51, 3)
"""The first SQLite version in which several processes can write in WAL mode without corruption."""


@click.command(epilog="Example: esb doctor --json")
@config_option
@table_options
def doctor(file: Path | None, as_json: bool) -> None:
    """Look for problems in the machine, the configuration, the store and the broker, and say what to do about each.
    If the bus is running, the command tests its targets and the other nodes as well. Finally it prints a security
    checklist.

    The exit code is 1 if a check fails. Open items of the checklist are only warnings."""
    findings, loaded = _check_config(file)
    config = None if loaded is None else loaded[0]
    findings += _check_machine(Path() if config is None else config.data_folder)
    if config is not None:
        findings += [*_check_rules(config), *_check_stores(config)]
        findings += [item for checks in list_doctor_checks() for item in checks.always(config)]
        findings += _check_bus(config)
    checklist = [] if loaded is None else _check_safety(*loaded)
    print_response({"findings": findings, "checklist": checklist}, as_json, _print_findings)
    if any(item["state"] == "bad" for item in findings):
        raise CommandError("esb doctor has found problems", 1)


def _check_config(file: Path | None) -> tuple[list[Finding], tuple[Config, Registry] | None]:
    """Findings about the configuration, and the configuration itself. When the one on disk is invalid, that is the last
    one that ran, if it still can."""
    try:
        find_config(file, os.environ)
    except ConfigError as error:
        return [make_finding("configuration", False, str(error), warn=file is None)], None
    try:
        loaded = load_config(file)
    except CommandError as failed:
        findings = [make_finding("configuration", False, line) for line in failed.message.splitlines()]
        last_good = load_last_good(file)
        return findings, None if last_good is None or last_good[0].errors else last_good
    return _check_answers(*loaded), loaded


def _check_answers(config: Config, registry: Registry) -> list[Finding]:
    """Returns a row for each blocking finding, which would stop the next start."""
    try:
        asyncio.run(require_answers(config, registry))
    except ConfigError as error:
        texts = (str(replace(problem, hint="esb check offers the answers")) for problem in error.problems)
        return [make_finding("configuration", False, text) for text in texts]
    return []


def _check_rules(config: Config) -> list[Finding]:
    """Returns a finding for each error in a file of rules, and for each rule that the configuration breaks."""
    return [
        make_finding(rules.file_name, False, str(error))
        for rules in find_rules(config)
        for error in rules.check(config, time.time()).errors
    ]


def _print_findings(response: Mapping[str, list[dict[str, str]]]) -> None:
    rows = [[item["state"], item["what"], item["said"]] for item in response["findings"]]
    rows += [[item["state"], f"safety: {item['what']}", item["said"]] for item in response["checklist"]]
    print_table(rows, ["state", "check", "result"])


def make_finding(subject: str, good: bool, text: str, *, warn: bool = False) -> Finding:
    """Returns a row of `esb doctor`. A check that is not `good` is "bad", or with `warn` only a "warning"."""
    return {"what": subject, "state": "good" if good else "warning" if warn else "bad", "said": text}


def make_unchecked(subject: str, text: str) -> Finding:
    return {"what": subject, "state": "unchecked", "said": text}


def _check_safety(config: Config, registry: Registry) -> list[Finding]:
    unchecked = "not checked: no port is open to other machines. If the bus is behind a proxy, check it yourself"
    return [
        make_unchecked(name, unchecked)
        if gaps is None
        else make_finding(name, not gaps, f"{', '.join(gaps)}: {RULES[name]}" if gaps else "met", warn=True)
        for name, gaps in find_gaps(config, registry).items()
    ]


def _check_machine(data_folder: Path) -> list[Finding]:
    """Returns the findings about the machine. If a subject would prevent the start, its error replaces its usual
    description.
    """
    lacks = {name: make_finding(name, False, text) for name, text in list_lacks(data_folder).items()}
    described = {item["what"]: item for item in _describe_machine(nearest_existing(data_folder))}
    return list((described | lacks).values())


def _describe_machine(folder: Path) -> list[Finding]:
    free = shutil.disk_usage(folder).free
    kind = file_system(folder)
    files, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    version = sqlite3.sqlite_version
    year = time.gmtime().tm_year
    return [
        make_finding("disk", free > 1_000_000_000, f"{free // 1_000_000} MB free at {folder}", warn=free > 200_000_000),
        make_finding("file system", True, f"{kind} (the store needs a local file system)")
        if kind
        else make_unchecked("file system", "unknown (the store needs a local file system)"),
        make_finding("open files", files >= 1024, f"limit {files}; esb needs 1024 (ulimit -n)", warn=True),
        make_finding(
            "clock", 2025 <= year < 2100, "plausible" if 2025 <= year < 2100 else (f"the year is {year}: set the clock")
        ),
        make_finding(
            "SQLite",
            sqlite3.sqlite_version_info >= WAL_BUG_FIXED,
            f"{version}: do not open {DATABASE_NAME} with other programs while esb runs (bug in SQLite before 3.51.3)"
            if sqlite3.sqlite_version_info < WAL_BUG_FIXED
            else version,
            warn=True,
        ),
    ]


def _check_stores(config: Config) -> list[Finding]:
    """Findings about the store of the bus and the stores of its workers."""
    folders = find_stores(config.data_folder)
    if not folders:
        return [make_unchecked("store", "not there yet: the first start creates it")]
    if NEW_SQLITE.find_lack(config.data_folder):  # it would call a sound store damaged
        return [make_unchecked("store", "this SQLite cannot read it")]
    return [
        item
        for number, folder in folders.items()
        for item in _check_store(folder, f" of worker {number}" if number else "")
    ]


def _check_store(folder: Path, whose: str) -> list[Finding]:
    try:
        with open_reader(folder) as reader:
            result = reader.query(lambda db: db.execute("PRAGMA quick_check(1)").fetchone()[0])
            account = reader.query(check_accounting_now)
    except EsbError as error:
        return [make_finding(f"store{whose}", False, str(error))]
    text = "balanced" if account.balanced else "; ".join(account.differences)
    return [
        make_finding(f"store{whose}", result == "ok", f"quick_check: {result}"),
        make_finding(f"accounting{whose}", account.balanced, text),
    ]


def _check_bus(config: Config) -> list[Finding]:
    try:
        ready = asyncio.run(call_http(config, read_readiness))
        added = [item for checks in list_doctor_checks() for item in checks.while_running(config)]
    except SecretMissing as error:
        return [make_finding("admin key", False, f"{error.code} {error}: without it the bus accepts no requests")]
    except (NoResponse, EsbError) as error:
        return [make_finding("bus", False, str(error))]
    except OSError:
        stopped = [
            make_finding(f"route.{name}", False, f"stopped: {why}") for name, why in config.stopped_routes.items()
        ]
        return [make_finding("bus", False, "not running: esb run", warn=True), *stopped, *_check_ports(config)]
    findings = [
        *map(_problem_finding, ready["problems"]),
        *added,
        *(_check_target(config, name) for name, spec in config.targets.items() if spec.component.probe is not None),
    ]
    return merge_findings(findings) or [make_finding("bus", True, "ready")]


def _problem_finding(problem: ProblemJson) -> Finding:
    members = describe_members(problem)
    text = f"{problem['reason']} ({members})" if members else problem["reason"]
    return make_finding(component_name(problem["component"]), False, text)


def merge_findings(findings: list[Finding]) -> list[Finding]:
    """Joins the problems of a target with the result of its probe. A target that has a problem is bad."""
    probes = {item["what"].replace(" ", ".", 1): item for item in findings if item["what"].startswith("target ")}
    others = [item for item in findings if not item["what"].startswith("target ")]
    for item in others:
        if (probe := probes.get(item["what"])) is not None:
            probes[item["what"]] = make_finding(probe["what"], False, f"{item['said']}; {probe['said']}")
    return [*(item for item in others if item["what"] not in probes), *probes.values()]


def _check_ports(config: Config) -> list[Finding]:
    """Checks whether the port of each listener in use is free. This is for a stopped bus."""
    used = {
        source.option("listener") for route in config.routes.values() for source in route.sources if route.off is None
    }
    findings = []
    for name in sorted(set(config.listeners) & used):
        bind = config.listeners[name].bind
        host, _, port = bind.rpartition(":")
        error = try_bind(host.strip("[]"), int(port))
        text = (
            f"{bind} is free"
            if error is None
            else f"{bind}: {error.strerror}. To see which program has the port: ss -ltnp"
        )
        findings.append(make_finding(f"listener {name}", error is None, text))
    return findings


def _check_target(config: Config, name: str) -> Finding:
    try:
        response = asyncio.run(call_http(config, probe_target, TargetRequest(target=name)))
    except (OSError, EsbError) as error:
        return make_finding(f"target {name}", False, str(error))
    if response["ok"] is None:
        return make_unchecked(f"target {name}", str(response["said"]))
    return make_finding(f"target {name}", response["ok"], str(response["said"]))
