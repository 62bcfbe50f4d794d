"""The keys `only_reads` and `safe_to_repeat` of a step, or of a call in a saga."""

from typing import Literal

from msgspec import Struct

Promise = Literal["", "safe_to_repeat", "only_reads"]
WEAKEST_FIRST: tuple[Promise, ...] = ("", "safe_to_repeat", "only_reads")


class CallPromises(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The options by which a step declares that its requests may be repeated. With either key, a request is repeated
    after a lost response. With `only_reads` it is also repeated after a release.
    """

    only_reads: bool = False
    safe_to_repeat: bool = False

    @property
    def promise(self) -> Promise:
        return "only_reads" if self.only_reads else "safe_to_repeat" if self.safe_to_repeat else ""
