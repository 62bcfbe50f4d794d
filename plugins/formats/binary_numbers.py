"""The numbers that Avro and Protobuf have in common: floats of 32 bits, and whole numbers of varying length."""

import struct
from math import inf
from typing import Any


def to_single(number: float) -> float:
    """The nearest float of 32 bits."""
    try:
        return float(struct.unpack("<f", struct.pack("<f", number))[0])
    except OverflowError:
        return inf


def shortest_single(single: float, *_: Any) -> float:
    """The shortest number that stands for a float of 32 bits: 0.1, not 0.10000000149011612."""
    if single.is_integer() and abs(single) < 1e15:
        return single
    candidates = (float(f"{single:.{digits}g}") for digits in range(6, 10))
    return next((number for number in candidates if to_single(number) == single), single)


def write_varint(value: int) -> bytes:
    """Encodes a whole number from 0 as a varint: 7 bits a byte, the lowest first."""
    encoded = bytearray()
    while value > 127:
        encoded.append(value & 127 | 128)
        value >>= 7
    return bytes((*encoded, value))
