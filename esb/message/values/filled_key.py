"""A key together with the spelling in which an earlier release may have stored it."""

from msgspec import Struct


class RespelledKey(str):
    """A key string that also carries its `former` spelling, for an interface that passes only a string."""

    __slots__ = ("former",)
    former: str


class FilledKey(Struct, frozen=True, gc=False):
    """The evaluated key that identifies, orders or groups a message.

    Configurations of format 1 have stored their keys as the message spelled them, such as `100.0` for the key `100`,
    and the store may still have them so. A repeat is only recognised if both spellings reach the store.
    """

    text: str
    former: str | None = None
    """The former spelling, if that differs."""
    is_former_shared: bool = False
    """Whether other messages can have the former spelling too, so that a stored one counts only with the same payload.
    The declared text `1.10` had the key `1.1` of a number."""
    is_declared: bool = False
    """Whether it is an idempotency key with a declared text."""

    @property
    def spellings(self) -> set[str]:
        """Each text under which the store may have this key."""
        return {self.text, self.former or self.text}

    def as_text(self) -> str:
        """Returns the key as a string, which also carries its former spelling for `former_text`."""
        if self.former is None:
            return self.text
        text = RespelledKey(self.text)
        text.former = self.former
        return text


def former_text(key: object) -> str | None:
    """Returns the former spelling of a key from `FilledKey.as_text`, or None if it is the same."""
    return key.former if isinstance(key, RespelledKey) else None
