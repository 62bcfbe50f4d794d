"""The figures that each dry run of held items has."""

from esb.admin.repair.effect_words import EffectJson
from esb.admin.serializers import WithNext, WithSeen


class PreviewCounts(WithNext, WithSeen):
    """What would become of the selected items.

    `dropped` counts the ready items that no target would get, and `left` the items that `waive` does not hold.
    """

    selected: int
    tried: int
    ready: int
    lacking_reply: int
    dropped: int
    left: int
    repeats: list[str]
    unguarded: list[str]
    warnings: list[str]
    effects: list[EffectJson]
    configuration: str
