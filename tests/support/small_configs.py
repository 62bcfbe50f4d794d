"""Small configurations for tests of the loader: what is wrong with them, each problem as `line:column CODE message; hint`."""

from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory
from textwrap import dedent

from esb.config.loader import (
    load,
    load_with_problems,
)
from esb.config.model import (
    Config,
)
from esb.config.route_groups import find_worker_groups
from esb.errors import Problem
from esb.plugin.registry import Registry, load_plugins

HEAD = 'esb = 2\n[defaults]\nowner = "tests@example.org"\n'
TARGETS = '[target.erp]\nhttp = "POST http://127.0.0.1:9/orders"\nid_header = "Idempotency-Key"\n'
"""A head of three lines and a target of three: what a test adds begins in line 7."""
BEGIN = HEAD + TARGETS


@cache
def registry() -> Registry:
    """The shipped plugins, loaded once for all tests."""
    return load_plugins()


def written(folder: Path, text: str, **files: str) -> Path:
    """The configuration's file in a folder, beside others (`routes_d__a="..."` is routes.d/a.toml)."""
    for name, content in files.items():
        path = folder / (name.replace("__", "/").replace("_d/", ".d/") + ".toml")
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(dedent(content))
    file = folder / "routes.toml"
    file.write_bytes(dedent(text).encode())
    return file


def found(text: str, *, plugins: Registry | None = None, **files: str) -> list[Problem]:
    """All problems of a configuration."""
    with TemporaryDirectory() as folder:
        return find_problems(written(Path(folder), text, **files), plugins or registry())


WHOLE = ("W321", "W322")
"""What is said of a whole configuration, and not of the small parts of one that tests look at: cases without a rest, what
nothing uses."""


def lint_messages(text: str, *, plugins: Registry | None = None, whole: bool = False, **files: str) -> list[str]:
    """The same as lines, without the folder: `7:1 E110 ...`; warnings begin with `warning`."""
    output = []
    for problem in found(text, plugins=plugins, **files):
        if problem.code in WHOLE and not whole:
            continue
        name = Path(problem.file or "").name
        place = (
            f"{problem.line}:{problem.column}" if name == "routes.toml" else f"{name}:{problem.line}:{problem.column}"
        )
        hint = f"; {problem.hint}" if problem.hint else ""
        mark = "" if problem.severity == "error" else "warning "
        output.append(f"{mark}{place} {problem.code} {problem.message}{hint}")
    return output


def errors(text: str, *, plugins: Registry | None = None, **files: str) -> list[str]:
    """The errors alone."""
    return [line for line in lint_messages(text, plugins=plugins, **files) if not line.startswith("warning")]


def loaded(text: str, *, plugins: Registry | None = None, **files: str) -> Config:
    """The configuration of a text; raises ConfigError."""
    with TemporaryDirectory() as folder:
        return load(written(Path(folder), text, **files), plugins or registry())


def find_problems(file: Path, registry: Registry) -> list[Problem]:
    """Returns errors and warnings, ordered by place."""
    return load_with_problems(file, registry, {})[1]


def group_routes(config: Config) -> dict[str, str]:
    """The name of the group of each route that needs one worker."""
    return {route: group.resources[0] for route, group in find_worker_groups(config).items()}
