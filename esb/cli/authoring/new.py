"""`esb new`: appends a route that is made from a template or from an OpenAPI operation."""

import shutil
from collections.abc import Iterator, Mapping, Sequence
from importlib.resources import files
from pathlib import Path
from typing import Any

import click
import msgspec

from esb.cli.authoring.openapi_route import contract_path, format_route, read_operation, route_name
from esb.cli.cli_part import esb_cli
from esb.cli.config_files import load_config
from esb.cli.options import config_option, table_options
from esb.cli.output import CommandError, as_command_errors, format_next, print_response, print_table
from esb.cli.terminal import print_line
from esb.config.durable_write import write_whole
from esb.config.loader import load
from esb.config.model import Config
from esb.config.sections.files.templates import format_template_route
from esb.config.specs.routes import TemplateParameter, TemplateSpec
from esb.config.toml import syntax
from esb.config.toml.diagnostics import suggest_name
from esb.errors import ConfigError, with_hint
from esb.hooks import call_hook
from esb.plugin.registry import Registry

_TEMPLATE_PACKAGE = "esb_templates"
"""The installed copy of the folder examples/templates."""


class NewCommand(click.Command):
    """The command `esb new TEMPLATE`. If its first word is a subcommand of a feature, such as `map`, that subcommand
    runs instead.
    """

    @property
    def verbs(self) -> dict[str, click.Command]:
        return {verb.name or "": verb for part in call_hook(esb_cli) for verb in part.verbs("new")}

    def make_context(
        self, info_name: str | None, args: list[str], parent: click.Context | None = None, **extra: Any
    ) -> click.Context:
        is_template = any(word.partition("=")[0] in ("--target", "--name", "--with") for word in args)
        if args and not is_template:
            verb = self.verbs.get(args[0])
            if verb:
                return verb.make_context(f"{info_name} {args[0]}", args[1:], parent, **extra)
        return super().make_context(info_name, args, parent, **extra)


@click.command(
    cls=NewCommand,
    epilog="Example: esb new; esb new csv-to-http --target erp; esb new csv-to-http --target erp --with folder=drop; "
    "esb new route --openapi shop.yaml --operation createOrder --target erp",
)
@click.argument("template", required=False)
@click.option("--target", help="The target of the route, for the template's parameter of this type.")
@click.option("--name", help="The name of the route. Default: the name of the template.")
@click.option(
    "--with", "given", metavar="NAME=VALUE", multiple=True, help="A further parameter of the template, as NAME=VALUE."
)
@click.option(
    "--openapi",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="Create the route from this OpenAPI document.",
)
@click.option(
    "--operation",
    help="The operationId. With --target the route offers the operation and sends to this target; "
    "without it the route calls the operation.",
)
@config_option
@table_options
def new(
    template: str | None,
    target: str | None,
    name: str | None,
    given: Sequence[str],
    openapi: Path | None,
    operation: str | None,
    file: Path | None,
    as_json: bool,
) -> None:
    """Add a route from a template to the configuration, with a test. Without TEMPLATE: list the templates.

    A template is in the configuration, or is shipped with esb. A shipped template is copied into the configuration.
    `esb new map` makes a route from two samples or from a schema.
    """
    config, registry = load_config(file)
    if openapi is not None or operation is not None:
        if template != "route" or openapi is None or operation is None or given:
            raise click.UsageError("write esb new route --openapi FILE --operation ID")
        _print_route(config, _append_operation(config, registry, openapi, operation, name, target), as_json)
        return
    shipped = dict(_shipped_templates())
    templates = {**{key: spec for key, (spec, _) in shipped.items()}, **config.templates}
    if template is None:
        about: dict[str, str] = {key: spec.about for key, spec in sorted(templates.items())}
        print_response(about, as_json, _print_templates)
        return
    if template not in templates:
        raise CommandError(with_hint(f'unknown template "{template}"', suggest_name(template, templates)), 2)
    spec = templates[template]
    values = _collect_values(spec, target, given)
    route = _choose_route_name(name, template, config)
    definition = "" if template in config.templates else f"\n{shipped[template][1]}"
    _append_to_config(config, registry, f"{definition}\n{format_template_route(route, template, spec, values)}")
    _print_route(config, route, as_json)


def _print_route(config: Config, route: str, as_json: bool) -> None:
    print_response(
        {"file": str(config.file), "route": route},
        as_json,
        lambda result: print_line(f"{result['file']}: route {route}"),
    )
    print_line(format_next("esb test"), err=True)


def _append_operation(
    config: Config, registry: Registry, document: Path, operation_id: str, name: str | None, target: str | None
) -> str:
    """Appends the route of an OpenAPI operation, copies the document to the contracts, and gives the name of the
    route."""
    operation = read_operation(document, operation_id)
    route = _choose_route_name(name, route_name(operation), config)
    file = contract_path(config.folder, document)
    is_new = not file.is_file()
    if not is_new and file.read_bytes() != document.read_bytes():
        raise CommandError(
            f"contracts/{file.name} exists with different content, so nothing was written. Rename this document", 2
        )
    file.parent.mkdir(exist_ok=True)
    if is_new:
        shutil.copyfile(document, file)
    try:
        _append_to_config(config, registry, f"\n{format_route(operation, file, route, target)}")
    except CommandError:
        if is_new:
            file.unlink()
        raise
    return route


def _print_templates(templates: Mapping[str, str]) -> None:
    print_table([[name, about] for name, about in templates.items()], ["template", "does"])


def _shipped_templates() -> Iterator[tuple[str, tuple[TemplateSpec, str]]]:
    """Each template that esb includes, with its text."""
    for item in files(_TEMPLATE_PACKAGE).iterdir():
        if item.name.endswith(".toml") and item.name != "routes.toml":
            text = item.read_text("utf-8")
            for name, value in syntax.parse(text, item.name)["template"].items():
                yield name, (msgspec.convert(value, TemplateSpec), text)


def _collect_values(spec: TemplateSpec, target: str | None, given: Sequence[str]) -> dict[str, Any]:
    """The values for the template's parameters. The loader checks their types."""
    values: dict[str, Any] = {}
    if target is not None:
        target_names = [name for name, parameter in spec.params.items() if parameter.type == "target"]
        if not target_names:
            raise CommandError("this template has no target. Leave out --target, or choose another template", 2)
        values[target_names[0]] = target
    for item in given:
        name, equals, value = item.partition("=")
        if not equals:
            raise click.UsageError(f"--with {item}: write NAME=VALUE")
        values[name] = _parse_value(value, spec.params.get(name, TemplateParameter()))
    for name, parameter in spec.params.items():
        if parameter.default is None and name not in values:
            option = "--target NAME" if parameter.type == "target" else f"--with {name}=VALUE"
            raise CommandError(f"{name} is missing ({parameter.about}). Add {option}", 2)
    return values


def _parse_value(text: str, parameter: TemplateParameter) -> Any:
    """A number, boolean or list in TOML syntax; any other value as text."""
    if parameter.type not in ("number", "boolean", "list"):
        return text
    with as_command_errors():
        return syntax.parse(f"value = {text}", "--with")["value"]


def _choose_route_name(given: str | None, default: str, config: Config) -> str:
    """The name of `--name`, which must be free; else the default, with a number if it is taken."""
    if given in config.routes:
        raise CommandError(f'route "{given}" already exists, so nothing was written. Choose another --name', 2)
    names = (default, *(f"{default}-{number}" for number in range(2, len(config.routes) + 3)))
    return given or next(name for name in names if name not in config.routes)


def _append_to_config(config: Config, registry: Registry, text: str) -> None:
    """Appends text to the configuration file. The file stays unchanged when the result would be invalid."""
    text_now = config.file_texts[config.file.name]
    extended = f"{text_now.rstrip()}\n{text}"
    try:
        load(config.file, registry, text_overrides={**config.file_texts, config.file.name: extended})
    except ConfigError as error:
        raise CommandError(f"{error}\nnothing was written", 2) from error
    write_whole(config.file.resolve(), extended)
