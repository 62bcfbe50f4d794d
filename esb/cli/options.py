"""Options that several commands share: `-f --env --json --headers --all-nodes --unmask --header`."""

import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

import click

from esb.config.file_paths import ENVIRONMENT_VARIABLE
from esb.message.header_lines import parse_header_lines


def config_option[F: Callable[..., Any]](command: F) -> F:
    """Adds `-f routes.toml --env prod` to a command."""
    file = click.option(
        "-f",
        "--file",
        "file",
        type=click.Path(path_type=Path),
        callback=_remember_file,
        help="The configuration file (default routes.toml).",
    )
    return file(environment_option(command))


def environment_option[F: Callable[..., Any]](command: F) -> F:
    """Adds `--env prod` to a command."""
    return click.option(
        "--env",
        expose_value=False,
        callback=_set_environment,
        help=f"Add the settings of an environment from routes.ENV.toml (default ${ENVIRONMENT_VARIABLE}).",
    )(command)


def combine_options[F: Callable[..., Any]](*options: Callable[[Any], Any]) -> Callable[[F], F]:
    """One decorator for several options and arguments, which the help lists in this order."""

    def add(command: F) -> F:
        for option in reversed(options):
            command = option(command)
        return command

    return add


def _remember_file(context: click.Context, _: click.Parameter, file: Path | None) -> Path | None:
    """Saves the value of `-f`, so that the hint at the next command can repeat it. A command without `-f` gets the file
    of its group.
    """
    if file is None:
        return None if context.parent is None else context.parent.params.get("file")
    context.meta["esb.file"] = ("-f", str(file))
    return file


def _set_environment(context: click.Context, _: click.Parameter, name: str | None) -> None:
    """Sets the environment variable for this command and its child processes."""
    if name is not None:
        context.meta["esb.env"] = ("--env", name)
        before = os.environ.get(ENVIRONMENT_VARIABLE, "")
        context.call_on_close(lambda: os.environ.update({ENVIRONMENT_VARIABLE: before}))
        os.environ[ENVIRONMENT_VARIABLE] = name


def json_option[F: Callable[..., Any]](command: F) -> F:
    """Adds `--json` to a command."""
    return click.option("--json", "as_json", is_flag=True, help="Print JSON.")(command)


def table_options[F: Callable[..., Any]](command: F) -> F:
    """Adds `--json` and `--headers` to a command that prints a table."""
    headers = click.option(
        "--headers",
        is_flag=True,
        envvar="ESB_HEADERS",
        expose_value=False,
        callback=_store_headers,
        help="Print aligned columns with headings, even in a pipe (or set ESB_HEADERS=1).",
    )
    return json_option(headers(command))


def _store_headers(context: click.Context, _: click.Parameter, wanted: bool) -> None:
    if wanted:
        context.meta["esb.headers"] = True


def nodes_options[F: Callable[..., Any]](command: F) -> F:
    """Adds `--all-nodes --without NODE`."""
    without = click.option(
        "--without",
        multiple=True,
        metavar="NODE",
        callback=_require_all_nodes,
        help="With --all-nodes: leave out this node, for example because it is down.",
    )
    about = "Do this on every node of the group, if all have the same files and pass their checks."
    return click.option("--all-nodes", is_flag=True, is_eager=True, help=about)(without(command))


def _require_all_nodes(context: click.Context, _: click.Parameter, names: tuple[str, ...]) -> tuple[str, ...]:
    if names and context.params.get("all_nodes") is not True:
        raise click.UsageError("--without needs --all-nodes")
    return names


def unmask_option[F: Callable[..., Any]](command: F) -> F:
    """Adds `--unmask --why REASON`. The command gets the reason as `unmask`, or None when hidden values stay hidden."""
    why = click.option(
        "--why",
        is_eager=True,
        expose_value=False,
        callback=_store_reason,
        help="With --unmask: the reason; it is stored with your name.",
    )
    about = "Also show hidden values. If [bus] unmask requires a key, put it into ESB_KEY."
    return click.option("--unmask", is_flag=True, callback=_check_reason, help=about)(why(command))


def _store_reason(context: click.Context, _: click.Parameter, why: str | None) -> None:
    context.meta["esb.why"] = why


def _check_reason(context: click.Context, _: click.Parameter, unmask: bool) -> str | None:
    why: str | None = context.meta["esb.why"]
    if unmask != bool(why):
        raise click.UsageError('--unmask needs a reason: --unmask --why "the customer asked"')
    return why or None


def headers_option(command: Any) -> Any:
    """Adds `--header NAME=VALUE` to a command."""
    return click.option(
        "--header", "-H", "headers", multiple=True, help="A header, as NAME=VALUE or NAME: VALUE. Can be repeated."
    )(command)


def parse_headers(given: tuple[str, ...]) -> dict[str, str]:
    """Headers from `NAME=VALUE` or `NAME: VALUE`. Spaces around both are ignored, as in HTTP. Ends with 2 for
    others."""
    try:
        return parse_header_lines(given)
    except ValueError as error:
        raise click.UsageError(str(error)) from None
