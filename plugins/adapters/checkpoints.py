"""Reading the checkpoint of a source, which another kind of source may have written for the same route."""

import msgspec


def read_checkpoint[Saved](checkpoint: bytes | None, kind: type[Saved]) -> Saved:
    """Decodes the JSON checkpoint of a source as `kind`.

    Returns an empty value if there is no checkpoint, or if it is that of another kind of source.
    """
    try:
        return msgspec.json.decode(checkpoint or b"", type=kind)
    except msgspec.DecodeError:
        return kind()
