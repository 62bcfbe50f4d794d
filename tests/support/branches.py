"""Branches with equal tables, which one route reads."""

import sqlite3
from contextlib import closing
from pathlib import Path


class Branches:
    """Each letter names a branch. `sold` has the branch and the id of every row."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.sold: list[tuple[str, int]] = []

    def sell(self, names: str) -> None:
        for name in names:
            with closing(sqlite3.connect(self.folder / f"{name}.db", timeout=30)) as db, db:
                db.execute("CREATE TABLE IF NOT EXISTS sales (id INTEGER PRIMARY KEY, branch TEXT)")
                row = db.execute("INSERT INTO sales (branch) VALUES (?)", (name,)).lastrowid
            self.sold.append((name, row or 0))

    def source(self, name: str, reads: str = 'table = "sales"') -> str:
        return f'{{ sql = "sqlite:///{self.folder}/{name}.db", {reads}, growing = "id", every = "50ms" }}'

    def route(self, names: str) -> str:
        return f'[route.sales]\nowner = "a"\nto = ["erp"]\nfrom = [{", ".join(map(self.source, names))}]\n'
