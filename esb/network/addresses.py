"""Parses the addresses of the configuration: `HOST:PORT`."""

import re
from ipaddress import ip_address
from typing import Final

from esb.errors import OptionError

_ADDRESS: Final = re.compile(r"(?:\[([0-9A-Fa-f:.%\w]+)\]|([^\s:/\[\]@]*)):([0-9]{1,5})")


def split_address(address: str, option: str = "", *, example: str = "127.0.0.1:2575") -> tuple[str, int]:
    """The host and the port of `lab.local:2575`, `[::1]:2575` or `:2575`. Raises OptionError for that option."""
    found = _ADDRESS.fullmatch(address.strip())
    if found is None or int(found[3]) > 65535:
        problem = "an address takes no login" if "@" in address else f'"{address}" is not an address'
        raise OptionError(option, problem, f'write "HOST:PORT", for example "{example}"')
    return found[1] or found[2], int(found[3])


def is_loopback(host: str) -> bool:
    """Whether a name or an address can only mean this machine."""
    try:
        return ip_address(host.strip("[]")).is_loopback
    except ValueError:
        return host.lower() == "localhost"
