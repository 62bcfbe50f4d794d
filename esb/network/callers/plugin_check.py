"""Runs the check of callers that a plugin offers through `esb_authenticators`."""

import asyncio
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Final

import msgspec

from esb.errors import Busy, SecretMissing, Unauthorized, failing_line
from esb.network.callers.claims import is_caller_id, storable
from esb.network.callers.provider import Outage
from esb.plugin.callers import Authenticator, Caller, Credentials

TIMEOUT_S: Final = 10.0


@dataclass(eq=False, repr=False)
class PluginCheck:
    """Authenticates callers with the function of a plugin, within a time limit.

    A check that fails, hangs or returns no caller admits nobody. `check` is None when its plugin is not loaded.
    """

    _check: Authenticator | None
    _options: Mapping[str, Any]
    _secret: Callable[[str], str]
    _outage: Outage

    async def authenticate(self, credentials: Credentials, /) -> Caller:
        """Runs the plugin's check, and returns the caller that it has found. Raises Unauthorized or Busy."""
        if self._check is None:
            raise self._outage.begin("its plugin is not loaded")
        try:
            options = {name: self._resolve(value) for name, value in self._options.items()}
            async with asyncio.timeout(TIMEOUT_S):
                found = await self._check(credentials, options)
            caller = msgspec.json.decode(msgspec.json.encode(found), type=Caller)  # as it will be after a restart
        except Unauthorized, Busy:
            raise
        except SecretMissing as error:
            raise self._outage.begin(str(error)) from error
        except Exception as error:  # its text may have the credentials
            file = getattr(getattr(self._check, "__code__", None), "co_filename", "")
            raise self._outage.begin(f"{type(error).__name__}{failing_line(file, error)}") from None
        if not is_caller_id(caller.id):
            raise self._outage.begin("it has returned a caller without a valid id")
        self._outage.end()
        return storable(caller)

    def _resolve(self, value: object) -> object:
        return self._secret(value) if isinstance(value, str) and value.startswith("secret:") else value
