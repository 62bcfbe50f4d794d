"""The hooks of a plugin. They are called once, when the configuration is loaded; they are never async."""

from collections.abc import Callable, Iterable, Mapping
from typing import Any

import pluggy

from esb.plugin.callers import Authenticator
from esb.plugin.component import Component

spec = pluggy.HookspecMarker("esb")
hook = pluggy.HookimplMarker("esb")


def blocking[R](function: Callable[..., R]) -> Callable[..., R]:
    """Marks a function for a Python step that waits or computes for long. It then runs in a thread.
    A function for expressions with this mark may run in any thread."""
    function.blocking = True  # type: ignore[attr-defined]
    return function


@spec
def esb_authenticators() -> Mapping[str, Authenticator]:
    """Returns this plugin's checks of callers by name, for `[auth.NAME] plugin`.

    Each is `async (credentials, options) -> Caller`.
    """
    raise NotImplementedError


@spec
def esb_codecs() -> Iterable[Component[Any]]:
    """Returns the codecs of this plugin: formats that it reads and writes."""
    raise NotImplementedError


@spec
def esb_steps() -> Iterable[Component[Any]]:
    """Returns the steps of this plugin, for `do`."""
    raise NotImplementedError


@spec
def esb_sources() -> Iterable[Component[Any]]:
    """Returns the sources of this plugin, for `from`."""
    raise NotImplementedError


@spec
def esb_targets() -> Iterable[Component[Any]]:
    """Returns the targets of this plugin, for `[target.NAME]`."""
    raise NotImplementedError


@spec
def esb_functions() -> Mapping[str, Callable[..., Any]]:
    """Returns this plugin's functions for expressions, by name. They must be pure and must not wait."""
    raise NotImplementedError


@spec
def esb_secrets() -> Mapping[str, Callable[[str], str]]:
    """Returns this plugin's readers of secrets, by scheme.

    For `[secrets] erp = "vault:a/b"` the reader "vault" gets "a/b". It returns the secret or raises SecretMissing. It
    may block, for a limited time, and is called in any thread.
    """
    raise NotImplementedError
