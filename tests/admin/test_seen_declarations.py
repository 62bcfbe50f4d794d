"""Each POST endpoint says what binds it to its preview."""

import pytest

from esb.admin.endpoints import Endpoint, list_endpoints
from esb.admin.endpoints.declarations import NO_PREVIEW

POSTS = [endpoint for endpoint in list_endpoints() if endpoint.method == "POST"]


@pytest.mark.parametrize("endpoint", POSTS, ids=lambda item: item.path)
def test_a_post_endpoint_names_one_of_its_parameters_or_has_no_preview(endpoint: Endpoint) -> None:
    assert endpoint.seen in (NO_PREVIEW, *(item.name for item in endpoint.parameters))


def test_an_endpoint_that_can_take_the_proof_of_a_preview_does_not_claim_to_have_none() -> None:
    proofs = {"plan", "revision", "base", "configuration", "all"}
    unbound = [item for item in POSTS if item.seen == NO_PREVIEW]
    assert [item.path for item in unbound if proofs & {one.name for one in item.parameters}] == []
