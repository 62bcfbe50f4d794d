"""Reduces a screenshot to 256 colours, which takes less than half the bytes. Chromium decodes it."""

import base64
import math
import struct
import zlib
from collections import Counter
from pathlib import Path

from playwright.async_api import Browser

READ_PIXELS = """async (png) => {
    const image = await createImageBitmap(new Blob([Uint8Array.fromBase64(png)]));
    const context = new OffscreenCanvas(image.width, image.height).getContext("2d");
    context.drawImage(image, 0, 0);
    const pixels = context.getImageData(0, 0, image.width, image.height).data;
    return [image.width, image.height, new Uint8Array(pixels.buffer).toBase64()];
}"""
MAX_COLOURS = 256
MIN_DISTANCE = 10
"""Only a frequent colour gets a place in the palette beside a colour that is nearer than this."""
FREQUENT_PIXELS = 1000


async def reduce_colours(browser: Browser, file: Path) -> None:
    async with await browser.new_page() as tab:
        width, height, data = await tab.evaluate(READ_PIXELS, base64.b64encode(file.read_bytes()).decode())
    pixels = list(struct.iter_unpack("3Bx", base64.b64decode(data)))
    palette = choose_palette(Counter(pixels))
    indexes = {colour: palette.index(min(palette, key=lambda it: math.dist(it, colour))) for colour in set(pixels)}
    content = bytes(map(indexes.__getitem__, pixels))
    rows = b"".join(b"\0" + content[start : start + width] for start in range(0, len(content), width))
    chunks = {
        b"IHDR": struct.pack(">IIBBBBB", width, height, 8, 3, 0, 0, 0),  # 8 bits for each pixel, with a palette
        b"PLTE": b"".join(map(bytes, palette)),
        b"IDAT": zlib.compress(rows, 9),
        b"IEND": b"",
    }
    file.write_bytes(b"\x89PNG\r\n\x1a\n" + b"".join(pack_chunk(*chunk) for chunk in chunks.items()))


def choose_palette(counts: Counter[tuple[int, ...]]) -> list[tuple[int, ...]]:
    palette: list[tuple[int, ...]] = []
    for colour, count in counts.most_common():
        if count >= FREQUENT_PIXELS or all(math.dist(colour, other) >= MIN_DISTANCE for other in palette):
            palette.append(colour)
    return palette[:MAX_COLOURS]


def pack_chunk(kind: bytes, content: bytes) -> bytes:
    return struct.pack(">I", len(content)) + kind + content + struct.pack(">I", zlib.crc32(kind + content))
