"""The part of the target `http` in paging: it requests the page that a step names, and reports a further one."""

from collections.abc import Callable

import msgspec
from esb_plugins.adapters.http.call_url import split_call
from esb_plugins.adapters.http.connection import Response
from esb_plugins.adapters.http.paging import next_address
from esb_plugins.adapters.http.rate_limits import is_limited
from esb_plugins.steps.page_numbers import page_number, with_parameter
from esb_plugins.steps.paging import NUMBER_HEADER, PageRequest, further_page
from msgspec.structs import replace

from esb import Delivery, Receipt, Reply

_decode_page = msgspec.json.Decoder(PageRequest).decode
_HIDDEN = "***"
_UNSTORED_HEADERS = ("set-cookie", "authorization", "www-authenticate", NUMBER_HEADER)


def for_page(delivery: Delivery, own_call: str) -> Delivery:
    """Returns the delivery with the method and the URL that request the page of a list which `delivery.page` names.

    Raises Rejected for a page on another host.
    """
    if not delivery.page:
        return delivery
    page = _decode_page(delivery.page)
    method, url = split_call(delivery.values.get("http", own_call))
    if page.address:
        method, url = page.method, _with_own_secrets(next_address(url, page.address), url)
    elif page.value is not None:
        url = with_parameter(url, page.parameter, page.value)
    return replace(delivery, values={**delivery.values, "http": f"{method} {url}"})


def _with_own_secrets(address: str, own_url: str) -> str:
    """Puts the secrets back into the address of a next page.

    A stored response has `***` for each secret of its request. The target's own URL has them at the same places."""
    if _HIDDEN not in address:
        return address
    path, mark, query = address.partition("?")
    own_path, _, own_query = own_url.partition("?")
    own_segments = own_path.split("/")
    own_fields = {field.partition("=")[0]: field for field in own_query.split("&")}
    segments = [
        own_segments[index] if _HIDDEN in segment and index < len(own_segments) else segment
        for index, segment in enumerate(path.split("/"))
    ]
    fields = [own_fields.get(item.partition("=")[0], item) if _HIDDEN in item else item for item in query.split("&")]
    return f"{'/'.join(segments)}{mark}{'&'.join(fields)}"


def page_receipt(
    delivery: Delivery, response: Response, check: Callable[[Response], Receipt], *, takes_part: bool
) -> Receipt:
    """Returns the receipt of an HTTP response that a step or a route reads, with a note if the API has more pages.

    `check` raises the error of a failure. With `takes_part` a further page is not noted.
    """
    page = _decode_page(delivery.page) if delivery.page else None
    if page is not None and response.status in page.end and not is_limited(response):
        return Receipt(note=f"{response.status} behind the last page", reply=Reply(status=response.status))
    receipt = check(response)
    if (reply := receipt.reply) is None:
        return receipt
    further = "" if takes_part else further_page(reply.status, response.headers, reply.body, is_paged=page is not None)
    if page is None:
        return replace(receipt, reply=replace(reply, further=further)) if further else receipt
    headers = {name: value for name, value in response.headers.items() if name not in _UNSTORED_HEADERS}
    number = page_number(delivery.values.get("http", ""), page.parameter) if page.parameter else None
    if number is not None:
        headers[NUMBER_HEADER] = str(number)
    return replace(receipt, reply=replace(reply, headers=headers, further=further))
