"""The probe of the source and the target `sql`."""

from esb_plugins.adapters.sql.database import ConnectionLost, Database
from esb_plugins.adapters.sql.drivers.connecting import connected
from esb_plugins.adapters.sql.options import SqlSource, SqlTarget, only_reads
from esb_plugins.adapters.sql.row_writers import StatementWriter, open_writer
from esb_plugins.adapters.sql.zones import zones_for_writing

from esb import Context, DeliveryError


async def probe_database(options: SqlSource | SqlTarget, context: Context) -> str:
    """Logs in, and checks that the table exists. For a statement or a procedure it names what esb cannot check."""
    async with connected(options, context) as database:
        if options.table is not None:
            return f"connected; {options.table} has {len(await database.columns(options.table))} columns"
        if isinstance(options, SqlSource) or only_reads(options):
            return "connected"
        return await _probe_parameters(options, context, database)


async def _probe_parameters(options: SqlTarget, context: Context, database: Database) -> str:
    """Reads the types of the parameters, and runs nothing."""
    try:
        writer = await open_writer(options, database, zones_for_writing(options, context))
    except ConnectionLost:
        raise
    except DeliveryError as error:
        return f"connected; esb cannot learn the types of the parameters: {error}"
    fields = writer.unchecked_fields if isinstance(writer, StatementWriter) else []
    if not fields:
        return "connected"
    return (
        f"connected; esb cannot learn the type for {', '.join(fields)}, so the database may round or cut "
        "a value unnoticed"
    )
