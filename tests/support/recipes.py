"""The configurations of the manual's recipes for identity providers."""

from pathlib import Path

PAGE = Path(__file__).resolve().parents[2] / "docs" / "tasks" / "identity-providers.md"


def recipe(title: str) -> str:
    """The first block of TOML below a heading."""
    return PAGE.read_text().split(f"\n## {title}\n")[1].split("```toml\n")[1].split("```")[0]
