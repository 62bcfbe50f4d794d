"""`esb plugin`: lists plugins, writes a new one, and checks one."""

import os
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import TextIO, get_args

import click

from esb.cli.config_files import load_config, load_config_plugins
from esb.cli.options import config_option, json_option, table_options
from esb.cli.output import CommandError, print_paths, print_response, print_table
from esb.cli.plugin_templates import PACKAGE_KIND, PLUGIN_KINDS, render_plugin
from esb.cli.terminal import print_line
from esb.config.file_paths import find_config
from esb.config.tools.plugin_usage import DescribedPlugin, PluginUsage, describe_plugin, find_plugin_usage
from esb.errors import ConfigError
from esb.plugin.component import Kind
from esb.plugin.registry import Registry, load_plugins
lazy from esb.testing.plugin_checks import Finding, check_plugin
lazy from esb.testing.plugin_checks.process import check_in_file, check_shipped


@click.group(epilog="Example: esb plugin list")
def plugin() -> None:
    """List, create and check plugins."""


@plugin.command("list", epilog="Example: esb plugin list --json")
@config_option
@table_options
def list_plugins(file: Path | None, as_json: bool) -> None:
    """List all plugins: version and plugin API, state or the reason why it is not loaded, components, the routes and
    targets that use it, file and package."""
    used: Mapping[str, PluginUsage] = {}
    try:
        config, registry = load_config(file)
        used = find_plugin_usage(config, registry)
    except CommandError:
        registry = _load_without_config(file)
    rows = [describe_plugin(item, used.get(item.name, PluginUsage())) for item in registry.plugins]
    print_response({"plugins": rows}, as_json, _print_plugins)


def _load_without_config(file: Path | None) -> Registry:
    """Loads the plugins of a configuration that may be invalid. If no configuration is named or found, loads the
    shipped and the installed plugins.
    """
    try:
        return load_config_plugins(find_config(file, os.environ))
    except ConfigError as error:
        is_named = file is not None or os.environ.get("ESB_CONFIG")
        if is_named or error.problems[0].code != "E103":
            raise CommandError(str(error), 2) from error
        return load_plugins()


def _print_plugins(response: Mapping[str, list[DescribedPlugin]]) -> None:
    rows = [
        [
            item["name"],
            item["version"],
            item["api"],
            item["state"],
            ", ".join(item["components"]),
            " ".join(item["routes"]),
            " ".join(item["targets"]),
            item["distribution"] or item["file"],
            item["hash"],
            item["refused"],
        ]
        for item in response["plugins"]
    ]
    heads = [
        "plugin",
        "version",
        "api",
        "state",
        "components",
        "routes",
        "targets",
        "from",
        "hash",
        "not loaded because",
    ]
    print_table(rows, heads)
    for item in response["plugins"]:
        if item["replaces"]:
            print_line(f"{item['name']} replaces what esb ships: {', '.join(item['replaces'])}")


@plugin.command("new", epilog="Example: esb plugin new fax")
@click.argument("name")
@click.option(
    "--kind", type=click.Choice((*PLUGIN_KINDS, PACKAGE_KIND)), default="target", help="The kind of component."
)
@click.option(
    "--folder", type=click.Path(path_type=Path), help="The folder of the new files: adapters, or esb-NAME for a broker."
)
@json_option
def new(name: str, kind: str, folder: Path | None, as_json: bool) -> None:
    """Create a working plugin with its test: a target that sends over TCP, a listener that receives from it, a source
    that polls the lines of a file, a codec for lines of key=value, a step that stamps each message, or an installable
    package with a source and a target for a broker."""
    if not name.isidentifier() or not name.islower():
        raise CommandError(f"{name!r} is not a valid plugin name: use lower-case letters, digits and _", 2)
    folder = folder or Path(f"esb-{name}" if kind == PACKAGE_KIND else "adapters")
    made: dict[Path, str] = {folder / file: text for file, text in render_plugin(kind, name).items()}
    if existing := [path for path in made if path.exists()]:
        raise CommandError(f"{existing[0]} already exists", 2)
    for path, text in made.items():
        folder.mkdir(mode=0o755, parents=True, exist_ok=True)
        path.parent.mkdir(mode=0o755, exist_ok=True)
        path.write_text(text, "utf-8")
        path.chmod(0o644)
    print_response({"files": list(made)}, as_json, print_paths)
    print_line(f"next: esb plugin check {folder / (f'esb_{name}' if kind == PACKAGE_KIND else f'{name}.py')}", err=True)


@plugin.command("check", epilog="Example: esb plugin check adapters/fax.py")
@click.argument("path", type=click.Path(path_type=Path))
@click.option("--connect", is_flag=True, help="Let a plugin without a test peer call the system in its example.")
@click.option("--rule", default="", metavar="TEXT", help="Try only the rules that have this text in their names.")
@click.option(
    "--server",
    type=click.File(encoding="utf-8", errors="replace"),
    help="A TOML file with the options of a target. Its real server gets the sample, in place of the test peer.",
)
@table_options
def check(path: Path, connect: bool, rule: str, server: TextIO | None, as_json: bool) -> None:
    """Check a plugin against the rules for plugins, with the peer of its sample. No test has to be written. PATH is
    its file or folder, or KIND:NAME for a shipped or installed component, such as target:http. Exits with 1 when a
    rule is broken."""
    kind, _, name = str(path).partition(":")
    if not path.exists() and kind not in (*get_args(Kind), "function"):
        raise click.BadParameter(
            f"'{path}' does not exist. A shipped or installed component is named like target:http."
        )
    run = partial(check_plugin, path) if path.exists() else partial(_check_by_name, kind, name)
    try:
        findings: list[Finding] = run(connect=connect, rule=rule, server=f"{server.read()}\n" if server else "")
    except ConfigError as error:
        raise CommandError(str(error), 1) from error
    if rule and not findings:
        raise CommandError(
            f'no rule for {path} has "{rule}" in its name. To list the rules, run the check without --rule', 2
        )
    if server and not findings:
        raise CommandError(f'{server.name} names no target of {path}. Write NAME = "ADDRESS" and its options there', 2)
    rows = [
        {"component": item.component, "law": item.rule, "kept": item.passed, "tried": item.tried, "said": item.detail}
        for item in findings
    ]
    print_response({"findings": rows}, as_json, _print_findings)
    if not rows:
        print_line(
            f"{path} has no component to check. Functions for python steps are not checked: esb docs write-a-plugin",
            err=True,
        )
    if not all(item.passed for item in findings):
        raise SystemExit(1)


def _check_by_name(kind: str, name: str, *, connect: bool, rule: str, server: str) -> list[Finding]:
    """Checks the shipped or installed component of this name, or else the project's. Raises ConfigError."""
    try:
        return check_shipped(kind, name, rule=rule, server=server)
    except ConfigError as error:
        if error.problems[0].code != "E203":
            raise
        try:
            registry = _load_without_config(None)
        except CommandError:
            raise error from None
        component = f"{kind} {name}"
        for item in registry.plugins:
            if component in item.components:
                return check_in_file(item.file, component, connect=connect, rule=rule, server=server)
        refused = registry.refused_plugin(name)
        if refused is not None:
            raise ConfigError(refused.problems) from error
        raise


def _print_findings(response: Mapping[str, Sequence[Mapping[str, object]]]) -> None:
    rows = [
        [
            "BROKEN" if not item["kept"] else "ok" if item["tried"] else "not tried",
            item["component"],
            item["law"],
            item["said"],
        ]
        for item in response["findings"]
    ]
    if rows:
        print_table(rows, ["", "component", "rule", "result"])
