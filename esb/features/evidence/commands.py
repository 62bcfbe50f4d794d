"""`esb evidence` writes the signed documents and receipts of a message into a folder."""

from pathlib import Path

import click

from esb.cli.client import call_api
from esb.cli.options import config_option, unmask_option
from esb.cli.terminal import print_line
from esb.features.evidence.files import name_file, unpack
lazy from esb.admin.messages.message_trace import trace_message
lazy from esb.admin.request_types import TraceRequest
lazy from esb.features.evidence.endpoints import EvidenceFile, EvidenceRequest, read_evidence


@click.command(epilog="Example: esb evidence invoice=4711 proof")
@click.argument("message")
@click.argument("folder", type=click.Path(file_okay=False, path_type=Path))
@unmask_option
@config_option
def evidence(message: str, folder: Path, unmask: str | None, file: Path | None) -> None:
    """Write the signed documents and receipts of a message into a folder.

    MESSAGE is an id or a business key. The files cover each message that `esb trace` shows for it.
    """
    trace = call_api(file, trace_message, TraceRequest(id=message))
    pieces: dict[str, EvidenceFile] = {}
    for journey in trace["journeys"]:
        pieces |= _read_pieces(file, journey["id"], unmask)
    for batch in {piece["batch"] for piece in pieces.values() if piece["batch"]}:
        pieces |= _read_pieces(file, batch, unmask)
    if not pieces:
        raise click.ClickException("the message has no evidence: it has not gone by AS2, or its bodies are pruned")
    folder.mkdir(parents=True, exist_ok=True)
    for piece in pieces.values():
        path = folder / name_file(piece)
        path.write_bytes(unpack(piece))
        print_line(str(path))


def _read_pieces(file: Path | None, uid: str, unmask: str | None) -> dict[str, EvidenceFile]:
    found = call_api(file, read_evidence, EvidenceRequest(id=uid, unmask=unmask))
    return {piece["id"]: piece for piece in found["files"]}
