"""Finds the rows that ON DELETE of a foreign key would change when `replace` or `lines` deletes referenced rows."""

from collections.abc import Sequence

from esb_plugins.adapters.sql.database import Database, Values
from esb_plugins.adapters.sql.names import schema_and_name
from esb_plugins.adapters.sql.table_changes import ask_about, count_rows
from msgspec import Struct

from esb import Rejected, Unauthorized


class Cascade(Struct, frozen=True):
    """A foreign key of `table` whose ON DELETE action changes or deletes rows.

    `pairs` has each of its columns with the referenced one. With `is_own` the table refers to itself, and with
    `is_hidden` the user may not see all of its rows.
    """

    schema: str
    table: str
    pairs: Sequence[tuple[str, str]]
    is_own: bool
    is_hidden: bool

    def is_of(self, table: str) -> bool:
        """Whether the foreign key belongs to this table, whose name may include a schema."""
        schema, name = schema_and_name(table.lower())
        return name == self.table.lower() and schema in ("", self.schema.lower())

    async def changes_rows(
        self, database: Database, gone: str, values: Values, renewed: Sequence[tuple[str, str]] = ()
    ) -> bool:
        """Whether deleting the rows `gone` would change other rows through this foreign key.

        `gone` is the SQL text after FROM. A referring row does not count if it equals the deleted row in the pairs of
        columns `renewed`, because it is replaced too. Raises Rejected if the database user lacks the right to find out.
        """
        dialect = database.dialect
        joined = self._join(database, gone)
        if renewed:
            staying = f"{joined} WHERE CASE WHEN {_are_equal(database, renewed)} THEN 0 ELSE 1 END = 1"
            return await count_rows(database, staying, values) > 0
        if not await count_rows(database, gone, values):
            return False
        doubt = f"ON DELETE of a foreign key may change {self.table}, and esb cannot check its rows"
        if self.is_hidden:
            raise Rejected(f"{doubt}: they are hidden from its user")
        try:
            if dialect.referred_lock:
                await count_rows(database, f"(SELECT 1 AS one FROM {gone}{dialect.referred_lock}) gone", values)
            return await count_rows(database, joined, values) > 0
        except Unauthorized as error:
            raise Rejected(f"{doubt}. Grant SELECT on it, and UPDATE on the table it refers to: {error}") from error

    async def is_readable(self, database: Database, referred: str) -> bool:
        """Whether the database user may join the referring table with `referred`. Call it outside of a transaction."""
        try:
            await count_rows(database, self._join(database, f"{database.dialect.path(referred)} WHERE 1 = 0"))
        except Unauthorized:
            return False
        return True

    def _join(self, database: Database, gone: str) -> str:
        """Returns the SQL after FROM that joins the rows `gone` with the rows that refer to them."""
        dialect = database.dialect
        other = f"{dialect.name(self.schema)}.{dialect.name(self.table)} other{dialect.table_lock}"
        return f"(SELECT * FROM {gone}) gone JOIN {other} ON {_are_equal(database, self.pairs)}"


def _are_equal(database: Database, pairs: Sequence[tuple[str, str]]) -> str:
    name = database.dialect.name
    return " AND ".join(f"gone.{name(referenced)} = other.{name(own)}" for own, referenced in pairs)


async def read_cascades(database: Database, table: str) -> list[Cascade]:
    """Reads from the catalogue the foreign keys that act when a row of this table is deleted."""
    keys: dict[Values, list[tuple[str, str]]] = {}
    for own, referenced, *key in await ask_about(database, database.dialect.cascades, table):
        keys.setdefault(tuple(key), []).append((own or "", referenced or ""))
    return [
        Cascade(schema, name, pairs, is_own=bool(int(is_own)), is_hidden=bool(int(is_hidden)))
        for (schema, name, is_own, is_hidden, *_), pairs in keys.items()
    ]
