"""The least that `file_to_sql` needs: PostgreSQL reads each file with COPY, and one bad row fails the file.

The environment has BROKER, DROP and PGPASSWORD, as for the other products."""

import asyncio
import os
from pathlib import Path

import asyncpg

PAUSE_S = 0.01


def waiting_files() -> list[Path]:
    return sorted(Path(os.environ["DROP"]).glob("*.csv"))


async def main() -> None:
    connection = await asyncpg.connect(os.environ["BROKER"])
    while True:
        for file in waiting_files():
            await connection.copy_to_table("sales", source=file, format="csv", header=True)
            file.unlink()
        await asyncio.sleep(PAUSE_S)


if __name__ == "__main__":
    asyncio.run(main())
