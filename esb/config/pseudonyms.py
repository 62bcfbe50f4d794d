"""Pseudonyms for hidden values, such as `pii:7f3a9c01`. The same value always has the same pseudonym, so that an
operator sees which messages are of one customer."""

import hashlib
import hmac
import json
import re
import secrets as randomness
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any, Final

from esb.config.durable_write import LEAVES_NO_FILES, create_whole
from esb.config.locations import bus_data_folder, former_shared_folder
from esb.config.model import Config
from esb.config.sections.option_values import leaves
from esb.message.masking import Mask
from esb.message.masking.masks import PROTECTED_FIELD
from esb.redaction import HIDDEN, Secrets, is_login_header

KEY_FILE: Final = "pseudonyms.key"
"""The file with the key, in the data folder of the bus. With the key a pseudonym can be traced back to its value."""


_PSEUDONYM: Final = re.compile(rb"\b(?:pii|phi|pci|secret|hidden):[0-9a-f]{8}\b")


def contains_pseudonym(body: bytes) -> bool:
    """Whether a body was copied from masked output: no sender writes a pseudonym."""
    return _PSEUDONYM.search(body) is not None


def blank_pseudonyms(text: bytes) -> bytes:
    """The text with `pii:***` for each pseudonym, also for one that is cut off or follows an escape."""
    return re.sub(rb"(pii|phi|pci|secret|hidden):[0-9a-f]{1,8}\b", rb"\1:***", text)


class Pseudonyms:
    """Makes a pseudonym from the value and the class of its field. Values without a class, such as passwords, become
    `***`: they need not be distinguished."""

    def __init__(self, classes: Mapping[str, str], key: bytes) -> None:
        self._classes = {name.lower(): kind for name, kind in classes.items()}
        self._key = key

    def __call__(self, name: str, value: Any) -> str:
        kind = self._classes.get(name.lower()) or self._classes.get(name.rpartition(":")[2].removeprefix("@").lower())
        if kind is None:
            return HIDDEN
        return f"{kind}:{hmac.new(self._key, _canonical_text(value).encode(), hashlib.sha256).hexdigest()[:8]}"


def _canonical_text(value: Any) -> str:
    """One text for one value, whichever format it comes from: JSON, XML or CSV."""
    if isinstance(value, (dict, list)):
        return json.dumps(value, sort_keys=True, default=str)
    return str(value).lower() if isinstance(value, bool) else str(value).strip()


def build_mask(config: Config, more_fields: Iterable[str] = (), secrets: Secrets | None = None) -> Mask:
    """Returns the mask that hides the configuration's hidden fields and `more_fields`. It writes pseudonyms when the
    bus has a data folder, else `***`."""
    classes = {**dict.fromkeys(more_fields, "secret"), **config.hidden_fields}
    key = load_key(config.data_folder)
    alias = None if key is None else Pseudonyms({**classes, PROTECTED_FIELD: "hidden"}, key)
    return Mask(classes, secrets, alias, config.protected_paths)


def with_secret_variables(mask: Mask, config: Config) -> Mask:
    """A mask that also hides the secret values of `[var]`, into whichever field a step copies them."""
    logins = [value for path, value in leaves(dict(config.var)) if any(is_login_header(str(key)) for key in path)]
    return mask.with_values_of(config.var, {"password": logins})


def load_key(data: Path) -> bytes | None:
    """Returns the secret key for pseudonyms from a data folder, and creates it on first use. Workers share the key of
    their bus. None when there is no folder, or the key can be neither read nor written.
    """
    place = bus_data_folder(data) / KEY_FILE
    try:
        if not (place.exists() or LEAVES_NO_FILES.get()):
            create_whole(place, _new_key(place.parent))
        return place.read_bytes() or None
    except OSError:
        return None


def _new_key(data: Path) -> bytes:
    """Returns a random key for pseudonyms, or the one that an earlier version has put beside the project."""
    former = former_shared_folder(data)
    if former is not None and (former / KEY_FILE).is_file():
        return (former / KEY_FILE).read_bytes()
    return randomness.token_bytes(32)
