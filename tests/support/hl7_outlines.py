"""HL7 messages that are given by the names of their segments, and the outlines of their trees."""

from typing import Any


def message(names: str, kind: str = "ORU^R01", version: str = "2.5.1") -> bytes:
    """A message in which field 3 of each segment is its position. `ORC:PR` gives field 1."""
    lines = [f"MSH|^~\\&|||||||{kind}|1|P|{version}"]
    lines += [f"{name[:3]}|{name[4:]}||{at}|" for at, name in enumerate(names.split(), 2)]
    return "".join(f"{line}\r" for line in lines).encode()


def names_in(body: bytes) -> str:
    """The segments after MSH."""
    return " ".join(line[:3] for line in body.decode().split("\r")[1:] if line)


def outline(tree: dict[str, Any]) -> str:
    """The members in their order, each with its own in brackets: `PID(OBR(ORC OBX))`. A missing head is `pid(...)`."""
    members = [
        (name, item)
        for name, value in tree.items()
        if name.isupper() and name != "MSH"
        for item in (value if isinstance(value, list) else [value])
    ]
    members.sort(key=lambda member: _first_position(member[1]))
    return " ".join(
        (name if "at" in item else name.lower()) + (f"({inner})" if (inner := outline(item)) else "")
        for name, item in members
    )


def _first_position(value: Any) -> float:
    if isinstance(value, dict):
        return min([value.get("at", 1e9), *(_first_position(item) for name, item in value.items() if name.isupper())])
    return min(map(_first_position, value), default=1e9)
