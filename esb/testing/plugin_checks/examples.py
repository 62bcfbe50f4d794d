"""Makes a whole configuration of a component's example, which may be as short as the component itself."""

import re
import tomllib
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Final

import msgspec
import tomlkit

from esb.config.file_paths import FORMAT_VERSION, optional_environment
from esb.config.loader import load_with_problems
from esb.config.model import Config
from esb.config.toml.keys import FORMAT_STEPS
from esb.errors import ConfigError, Problem
from esb.plugin.component import RESERVED_KEYS, Component
from esb.plugin.option_types import decode_option
from esb.plugin.registry import Registry
from esb.plugin.remote_steps import requested_route
from esb.plugin.samples import Sample

READ_BACK: Final = "read_back"
"""The table of a server's file that has options for the source; false when nothing is to be read."""


class Example:
    """A component's example as a whole configuration (`document`); `options` are the component's options in it. Raises
    ConfigError for an example that is not TOML, or does not use the component."""

    def __init__(self, component: Component[Any]) -> None:
        self._component = component
        self.document = _complete(component.kind, _parse(component.kind, component.example.strip()))
        found = next(_options_of(component, self.document), None)
        if found is None:
            raise ConfigError(f"the example does not use the {component.kind} {component.name}")
        self.options = found

    def change(self, options: Mapping[str, Any], sections: Mapping[str, Any] = {}) -> Example:
        """Sets these options, and keys of other sections. None removes an option."""
        for key, value in options.items():
            self.options[key] = msgspec.to_builtins(value, enc_hook=str)
            if value is None:
                del self.options[key]
        for name, keys in sections.items():
            self.document.setdefault(name, {}).update(keys)
        return self

    def load(self, folder: Path, registry: Registry, *, own_secrets: bool = False) -> Config:
        """Writes the configuration and loads it. Each secret is a file in the folder `secrets`, unless the example's
        `own_secrets` are to be used. Raises ConfigError."""
        sample = self._component.sample or Sample(body=b"")
        for name in self._asked_targets():
            self.document["target"].setdefault(name, {"memory": name})
        secrets = self.document.setdefault("secrets", {})
        used = re.findall(r"secret:([\w.-]+)", repr(self.document))
        own = {name for name in secrets if own_secrets and not (folder / "secrets" / name).exists()}
        made = {*secrets, *used} - own
        secrets.update({name: f"file:secrets/{name}" for name in made})
        files = {f"secrets/{name}": sample.secret for name in made} | dict(sample.files)
        for name, content in {**files, "routes.toml": tomlkit.dumps(self.document)}.items():
            path = folder / name
            if not path.exists():
                path.parent.mkdir(parents=True, exist_ok=True)
                path.write_bytes(content.encode() if isinstance(content, str) else content)
        file = folder / "routes.toml"
        with optional_environment(file):
            config, problems = load_with_problems(file, registry, {})
        errors = [Problem(p.code, p.message, p.hint, place=p.place) for p in problems if p.severity == "error"]
        if errors or config is None:
            raise ConfigError(errors)
        return config

    def _asked_targets(self) -> list[str]:
        """The targets that a step's example sends requests to; it need not define them."""
        component = self._component
        if component.asks is None or component.effect is None:
            return []
        given = {key: value for key, value in self.options.items() if key not in RESERVED_KEYS["step"]}
        given[component.main] = given.pop(component.name)
        try:
            names = component.asks(msgspec.convert(given, component.options, dec_hook=decode_option))
        except msgspec.ValidationError:
            return []  # loading reports it with its place
        return [name for name in names if requested_route(name) is None and name not in self.document.get("lookup", {})]


def _parse(kind: str, example: str) -> dict[str, Any]:
    if example.startswith(("{", "[{", "[ {")):
        steps = example if example.startswith("[") else f"[{example}]"
        example = f"from = {example}" if kind == "source" else f"do = {steps}"
    try:
        return tomllib.loads(example)
    except tomllib.TOMLDecodeError as error:
        raise ConfigError(f"the example is not TOML: {error}") from error


def _complete(kind: str, document: dict[str, Any]) -> dict[str, Any]:
    """Adds the parts that the example omits: a route around the component, an owner, and a free port for HTTP."""
    own = document.pop(READ_BACK, False)
    if own is not False and not isinstance(own, dict):
        raise ConfigError(f"{READ_BACK} must be a table with options of the source, or false")
    if kind == "target" and "target" not in document:
        sections = {key: document.pop(key) for key in ("secrets", "auth") if isinstance(document.get(key), dict)}
        document = {**sections, "target": {"out": document}}
    if "route" not in document:
        document["route"] = {"check": {key: document.pop(key) for key in ("from", "do") if key in document}}
    document.setdefault("target", {}).setdefault("sink", {"memory": "check"})
    for name, route in document["route"].items():
        route.setdefault("from", {"memory": name})
        if "cases" not in route:
            route.setdefault("to", ["sink"])
    document.setdefault("defaults", {}).setdefault("owner", "check")
    document.setdefault("bus", {}).setdefault("http", "127.0.0.1:0")
    return {"esb": FORMAT_VERSION, **document}


def _options_of(component: Component[Any], document: dict[str, Any]) -> Iterator[dict[str, Any]]:
    """The options of each use of the component in the configuration."""
    if component.kind == "target":
        yield from (options for options in document["target"].values() if component.name in options)
        return
    for route in document["route"].values():
        given = route.get("from" if component.kind == "source" else "do", [])
        listed = given if isinstance(given, list) else [given]
        for options in listed:
            keys = map(options.get, FORMAT_STEPS) if component.kind == "codec" else options
            if component.name in keys:
                yield options
