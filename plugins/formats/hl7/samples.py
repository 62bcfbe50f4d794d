"""A message, and stand-ins for the other side of MLLP, with which `esb plugin check` tries the components."""

from typing import Final

from esb_plugins.formats.hl7.acknowledgements import Hl7Acknowledgement, acknowledge
from esb_plugins.formats.hl7.headers import MLLP, Header

from esb import Move, Sample, Verdict, framed_source_peer, framed_target_peer

ADMISSION: Final = (
    b"MSH|^~\\&|ADMISSION|NORTH|LAB|NORTH|20260301083000||ADT^A01^ADT_A01|1001|P|2.5.1\r"
    b"EVN|A01|20260301083000\r"
    b"PID|1||700001^^^NORTH^MR||EXAMPLE^ERIKA||19700101|F\r"
    b"PV1|1|I|W3^12^1\r"
)


def _answer(message: bytes, move: Move) -> bytes:
    header = Header.read(message)
    code = {"no": "AE", "later": "AR"}.get(move, "AA")
    return acknowledge(header.with_field(10, "another") if move == "other" else header, code, 0)


def _verdict(answer: bytes) -> Verdict:
    found = Hl7Acknowledgement.read(answer)
    return "yes" if found.is_positive else "later" if found.code == "AR" and not found.blames_message else "no"


MLLP_SAMPLE: Final = Sample(
    body=ADMISSION,
    media_type=Header.MEDIA_TYPE,
    target_peer=framed_target_peer("mllp", MLLP, _answer),
    source_peer=framed_source_peer("mllp", MLLP, _verdict),
)
