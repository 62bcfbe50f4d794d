"""A field whose name in the code differs from its key keeps the key that stores and clients know."""

import pytest
from msgspec import Struct
from msgspec.structs import fields

from esb.config.tools.diff import PartChange
from esb.dry_run.explain import Explanation
from esb.dry_run.impact import Impact
from esb.engine.store.config_changes import PlannedChange
from esb.features.canary.evidence import TrialRecord
from esb.features.cluster.nodes.member_list import GroupMember


@pytest.mark.parametrize(
    ("struct", "keys"),
    [
        (GroupMember, {"machine_id": "crew", "config_hash": "table", "last_seen_at": "heard"}),
        (TrialRecord, {"timings": "looks", "others": "heard"}),
        (Impact, {"examined": "looked"}),
        (PartChange, {"text": "said"}),
        (PlannedChange, {"rollback_to": "origin"}),
        (Explanation, {"config_hash": "table"}),
    ],
)
def test_a_renamed_field_keeps_its_key(struct: type[Struct], keys: dict[str, str]) -> None:
    assert {item.name: item.encode_name for item in fields(struct) if item.name != item.encode_name} == keys
