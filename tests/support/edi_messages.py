"""Small messages of EDIFACT and X12 for tests, written as their segments."""

from typing import Any

from esb_plugins.formats.edi.codec import EdiCodec
from esb_plugins.formats.edi.options import EdifactOptions, X12Options

ISA = "ISA*00*          *00*          *ZZ*SHOP           *ZZ*MILL           *260301*0930*^*00501*000000007*0*P*:~"


def x12(kind: str, *contents: str) -> bytes:
    """An interchange with a message for each content."""
    messages = (f"ST*{kind}*000{at}~{text}SE*{text.count('~') + 2}*000{at}~" for at, text in enumerate(contents, 1))
    return f"{ISA}GS*XX*SHOP*MILL*20260301*0930*7*X*005010~{''.join(messages)}GE*{len(contents)}*7~IEA*1*000000007~".encode()


def edifact(kind: str, *contents: str) -> bytes:
    """The same in syntax version 4, whose elements can repeat."""
    counts = [text.replace("??", "").replace("?'", "").count("'") + 2 for text in contents]
    messages = (f"UNH+{at}+{kind}:D:01B:UN'{text}UNT+{counts[at - 1]}+{at}'" for at, text in enumerate(contents, 1))
    return f"UNB+UNOC:4+SHOP+MILL+20260301:0930+7'{''.join(messages)}UNZ+{len(contents)}+7'".encode("latin-1")


def codec_for(body: bytes, **options: Any) -> EdiCodec:
    return EdiCodec(X12Options(**options) if b"ISA" in body[:20] else EdifactOptions(**options))


def read(body: bytes, **options: Any) -> Any:
    return codec_for(body, **options).decode(body).tree


def tags(segments: list[Any]) -> str:
    return " ".join(segment[0] for segment in segments)
