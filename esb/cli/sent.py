"""Prints bodies: the output of each step, the request of a delivery, and the target's response."""

from collections.abc import Mapping

from esb.cli.terminal import print_line, print_lines
lazy from esb.admin.messages.message_view import DeliveryDetails
lazy from esb.admin.messages.step_view import ExplanationJson
lazy from esb.admin.serializers import BodyJson


def print_sent(delivery: DeliveryDetails) -> None:
    """Prints the last attempt of a delivery: `>` before the request, `<` before the response."""
    sent = delivery.get("sent")
    if sent is None:
        return
    size = "no body" if sent["size"] is None else f"{sent['size']} bytes"
    batch = f", in batch {sent['batch']}" if sent["batch"] else ""
    lines = [f"{'sent' if delivery['state'] == 'delivered' else 'last tried'}: {sent['address']} ({size}{batch})"]
    lines += _header_lines(sent["headers"])
    lines += _body_lines(">", sent["body"], f"esb messages show {delivery['message']} --body shows all")
    if sent["status"] is not None or sent["answer"]:
        lines.append("answered:" if sent["status"] is None else f"answered: {sent['status']}")
        lines += _body_lines("<", sent["answer"], "this is its beginning")
    print_lines(lines, prefix="   ")


def print_steps(explanation: ExplanationJson) -> None:
    """Prints the output of each step: `-` and `+` before changed lines, `>` before a body in a new form."""
    for step in explanation.get("steps", ()):
        print_line(f"after {step['name']}: {'no change' if step['change'] == 'none' else step['change']}")
        lines = [f"{mark} {line}" for mark, line in step["lines"]] or _body_lines(">", step["body"], "its beginning")
        print_lines([*(f"{mark} header {line}" for mark, line in step["headers"]), *lines], prefix="   ")
    for output in explanation.get("outputs", ()):
        print_line(f"for {output['target']}:")
        print_lines(_header_lines(output.get("fields", {})), prefix="   ")
        print_lines(_body_lines(">", output["body"], "its beginning"), prefix="   ")
    if explanation.get("left_out"):
        print_line(f"! {explanation['left_out']} more outputs are left out")


def _header_lines(headers: Mapping[str, str]) -> list[str]:
    """Formats headers as lines that begin with `>`. A value may have several lines, such as the text of a mail with an
    attachment.
    """
    return [f"> {line}" for name, value in headers.items() for line in f"{name}: {value}".split("\n")]


def _body_lines(mark: str, body: BodyJson | None, hint: str) -> list[str]:
    if not body or not body["size"]:
        return []
    text = body["text"] if "text" in body else f"(base64) {body['base64']}"
    lines = [f"{mark} {line}" for line in text.replace("\r\n", "\n").removesuffix("\n").split("\n")]
    return [*lines, f"({body['size']} bytes; {hint})"] if body.get("cut") else lines
