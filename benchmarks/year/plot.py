"""Draws the samples as a small SVG, with one chart for each judged figure."""

from collections.abc import Sequence

from benchmarks.year.samples import Sample
from benchmarks.year.verdict import JUDGED

COLUMNS = 2
CELL_WIDTH = 380
CELL_HEIGHT = 115
WIDTH = 320
HEIGHT = 65

PICTURE = """<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" viewBox="0 0 {width} {height}" \
font-family="sans-serif" font-size="11" fill="#333">
<title>The resources of one bus during {days} days</title>
<rect width="100%" height="100%" fill="white"/>
{charts}</svg>
"""
CHART = """<g transform="translate({left} {top})">
<text y="-8" font-weight="bold">{label}</text>
<path d="M0 0V{height}H{width}" fill="none" stroke="#999"/>
<text x="-5" y="8" text-anchor="end">{highest:.3g}</text><text x="-5" y="{height}" text-anchor="end">0</text>
<text x="{width}" y="{height}" dy="13" text-anchor="end">day {days}</text>
<polyline points="{points}" fill="none" stroke="#1f6feb" stroke-width="1.2"/>
</g>
"""


def draw(samples: Sequence[Sample]) -> str:
    charts = "".join(_draw_chart(samples, name, place) for place, name in enumerate(JUDGED))
    height = len(JUDGED) // COLUMNS * CELL_HEIGHT
    return PICTURE.format(width=COLUMNS * CELL_WIDTH, height=height, days=len(samples), charts=charts)


def _draw_chart(samples: Sequence[Sample], name: str, place: int) -> str:
    """The scale begins at zero, so that the slope shows the growth."""
    values = [sample.figures[name] for sample in samples]
    highest = max(values) or 1
    points = [
        f"{day / len(values) * WIDTH:.1f},{(1 - value / highest) * HEIGHT:.0f}" for day, value in enumerate(values, 1)
    ]
    return CHART.format(
        left=place % COLUMNS * CELL_WIDTH + 45,
        top=place // COLUMNS * CELL_HEIGHT + 25,
        width=WIDTH,
        height=HEIGHT,
        label=JUDGED[name],
        highest=highest,
        days=len(values),
        points=" ".join(points),
    )
