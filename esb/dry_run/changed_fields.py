"""Names the fields in which two bodies differ, for people who may not see their values."""

import re
from functools import cached_property
from typing import Final

from esb.config.model import Config
from esb.dry_run.replan import Replanner
from esb.message.bodies.diff import changed_values

MAX_FIELDS: Final = 20
"""Fields that are named for one difference."""
_NAME: Final = re.compile(r"[^\W\d]\w*")
_WORD: Final = re.compile(r"\w+")
_POSITION: Final = re.compile(r"\[\d+\]")


class FieldNames:
    """Lists the changed fields of two bodies, without revealing values.

    The keys of a body can be values, as in a map by customer. So a name is shown only when a configuration contains it.
    Any other name is shown as `*`.
    """

    def __init__(self, replanner: Replanner, *others: Config) -> None:
        self._replanner = replanner
        self._configs = (replanner.config, *others)

    @cached_property
    def _known(self) -> frozenset[str]:
        """All words in the files, lookup columns and decision tables of the configurations."""
        texts = [text for config in self._configs for text in config.file_texts.values()]
        for config in self._configs:
            texts += [name for lookup in config.lookups.values() for name in lookup.columns]
            texts += [name for table in config.decisions.values() for rule in table.rules for name in rule.gives]
        return frozenset(word for text in texts for word in _NAME.findall(text))

    def list_changed(self, before: bytes, after: bytes, media: tuple[str, str]) -> list[str]:
        """Returns the paths of the fields that differ, such as `lines[].plant`. The list is empty for a format without
        named fields.
        """
        old = self._replanner.fields(before, media[0])
        new = self._replanner.fields(after, media[1])
        if old is None or new is None:
            return []
        paths = dict.fromkeys(_POSITION.sub("[]", str(path)) for path, _, _ in changed_values(old, new))
        shown = (".".join(map(self._show, path.removeprefix("[].").split("."))) for path in paths if path)
        return list(dict.fromkeys(shown))[:MAX_FIELDS]

    def _show(self, step: str) -> str:
        return step if self._known.issuperset(_WORD.findall(step)) else "*"
