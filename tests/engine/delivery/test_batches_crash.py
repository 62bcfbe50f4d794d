"""Batches of the real process, killed at random instants under load (R13): a target that goes by their ids sees each
message once, also where the bus died between its answer and our commit."""

from pathlib import Path

import pytest
from support.batch_kills import killed_again_and_again, seen_once

pytestmark = pytest.mark.slow


@pytest.mark.timeout(300)
@pytest.mark.parametrize("kills", [2, pytest.param(8, marks=pytest.mark.soak)])
async def test_a_target_that_dedupes_batches_sees_each_message_once_through_kills_r13(
    tmp_path: Path, kills: int
) -> None:
    seen_once(*await killed_again_and_again(tmp_path, "embedded", kills))
