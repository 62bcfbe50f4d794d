"""Seeded configurations with many routes between named systems."""

import random

NAMES = ("erp", "shop", "crm", "warehouse", "bank", "carrier", "billing", "hr", "plant", "reports", "archive", "portal")


def draw_pairs(systems: int, routes: int, hub_share: float, seed: int = 1) -> list[tuple[str, str]]:
    """The two systems of each route. `hub_share` of them use the ERP; the others may form cycles and loops."""
    chance = random.Random(seed)
    names = [*NAMES, *(f"partner-{number}" for number in range(systems))][:systems]
    pairs = []
    for number in range(routes):
        ends = [names[number % systems], "erp" if chance.random() < hub_share else chance.choice(names)]
        chance.shuffle(ends)
        pairs.append((ends[0], ends[1]))
    return pairs


def write_landscape(pairs: list[tuple[str, str]]) -> str:
    """A configuration with the route `rN` and the target `tN` for each pair."""
    sections = ['esb = 2\n[defaults]\nowner = "IT"']
    names = sorted({name for pair in pairs for name in pair})
    sections += [f'[connection.{name}]\nfile = "{name}"' for name in names]
    for number, (start, end) in enumerate(pairs):
        sections.append(f'[target.t{number}]\nconnection = "{end}"\npath = "in{number}"')
        sections.append(f'[route.r{number}]\nfrom = {{ connection = "{start}", path = "out{number}" }}')
        sections.append(f'to = ["t{number}"]')
    return "\n".join(sections)
