"""A table whose route and target get other names."""

import json
from pathlib import Path

from support.branches import Branches
from support.bus_process import Peer
from support.waiting import until


def section(kind: str, names: str) -> str:
    """`b<a` is the part b with `was = "a"`."""
    name, _, was = names.partition("<")
    return f"[{kind}.{name}]\n" + (f'was = "{was}"\n' if was else "")


class RenamedSales:
    def __init__(self, folder: Path) -> None:
        self.file = folder / "routes.toml"
        self.branches = Branches(folder)
        self.branches.sell("a")
        self.peer = Peer()

    def write(self, route: str = "sales", target: str = "erp", more: str = "") -> None:
        self.file.write_text(
            f'esb = 2\n[defaults]\nowner = "a"\n{section("route", route)}'
            f'from = {self.branches.source("a")}\nto = ["{target.partition("<")[0]}"]\n{section("target", target)}'
            f'http = "POST {self.peer.address}/"\nid_header = "Idempotency-Key"\n{more}'
        )

    @property
    def arrived(self) -> list[tuple[str, int]]:
        return sorted((row["branch"], row["id"]) for row in map(json.loads, self.peer.arrivals))

    async def sell(self, names: str = "a") -> None:
        """Adds rows, and checks that each row so far arrives once."""
        self.branches.sell(names)
        await until(lambda: set(self.arrived) == set(self.branches.sold))
        assert self.arrived == sorted(self.branches.sold)
