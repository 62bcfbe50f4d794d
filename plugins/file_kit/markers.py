"""The option `trigger`: the names of marker files, which show that other files are complete."""

import re

from esb import OptionError

NAME_PLACEHOLDER = "NAME"
STEM_PLACEHOLDER = "STEM"


class Trigger:
    """The option `trigger`: the pattern for the marker files that declare data files complete.

    `all.ok` releases all files of its folder, `NAME.ok` the file called NAME, and `STEM.ok` the files with this name
    without its ending: `a.ok` releases `a.csv`. The marker may be written in capitals.
    """

    def __init__(self, text: str) -> None:
        self._text = text
        self._placeholder = next((word for word in (NAME_PLACEHOLDER, STEM_PLACEHOLDER) if word in text), "")
        begin, _, end = text.partition(self._placeholder) if self._placeholder else (text, "", "")
        self._spellings = tuple(dict.fromkeys([(begin, end), (begin.upper(), end.upper())]))
        middle = ".+" if self._placeholder else ""
        self._pattern = re.compile(re.escape(begin) + middle + re.escape(end), re.DOTALL | re.IGNORECASE)

    @property
    def is_shared(self) -> bool:
        """Whether one marker releases all files of the folder."""
        return not self._placeholder

    def is_marker(self, name: str) -> bool:
        return self._pattern.fullmatch(name) is not None

    def marker_name(self, name: str) -> str:
        """The name of the marker that releases a file."""
        return self._text.replace(self._placeholder, self.key(name), 1) if self._placeholder else self._text

    def key(self, name: str) -> str:
        """Returns the part of a data file's name that is also in the name of its marker; "" for a shared marker."""
        if self._placeholder == STEM_PLACEHOLDER:
            return name.rpartition(".")[0] or name
        return name if self._placeholder else ""

    def marker_spellings(self, key: str) -> list[str]:
        """Returns the possible names of the marker file that declares the data files with this `key` complete."""
        return [f"{begin}{key}{end}" for begin, end in self._spellings]


def is_marker_name(text: str) -> bool:
    """Whether a trigger can be the name of a marker file."""
    is_name = text not in ("", NAME_PLACEHOLDER, STEM_PLACEHOLDER) and text == text.strip()
    return is_name and not any(letter in text for letter in "/*?[{")


def check_trigger(trigger: str | None) -> None:
    """Raises OptionError for a trigger that cannot be the name of a file."""
    if trigger is not None and not is_marker_name(trigger):
        raise OptionError(
            "trigger",
            "trigger must be the name of a marker file",
            'write "all.ok", "NAME.ok" for one marker per file, or "STEM.ok" for its name without the ending',
        )
