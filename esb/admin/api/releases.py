"""Decides whether this esb can work with a running bus or node of another release."""

import json
from typing import Final

TOO_OLD_CODE: Final = "S723"
RELEASE_PATH: Final = "/system"
"""The only request at which a bus or node up to 1.0 names its release."""


def read_release(status: int, body: bytes) -> str | None:
    """Returns the oldest release in a response to `RELEASE_PATH`, or None if the request has failed."""
    if status == 404:
        return "0.1"  # the only release without this path
    if status != 200:
        return None
    return min(str(store["version"]) for store in json.loads(body)["stores"])


def is_too_old(release: str | None) -> bool:
    """Returns whether this is a release before 1.0."""
    return release is not None and release.startswith("0.")
