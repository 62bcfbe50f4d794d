"""A message counts as delivered only when the service reports that it is stored."""

import pytest
from support.durable_targets import assert_awaits_confirmation

pytestmark = pytest.mark.slow


async def test_the_target_s3_waits_for_the_response_to_its_upload(tmp_path):
    await assert_awaits_confirmation("s3", tmp_path)


async def test_the_target_sqs_waits_for_the_result_of_each_entry(tmp_path):
    await assert_awaits_confirmation("sqs", tmp_path)


async def test_the_target_eventbridge_waits_for_the_result_of_each_entry(tmp_path):
    await assert_awaits_confirmation("eventbridge", tmp_path)
