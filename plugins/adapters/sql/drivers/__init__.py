"""The connections to each kind of database. They implement the interface `Database` of `../database.py`.

Begin with `connecting`, which chooses the driver. `postgresql` and `mariadb` use asyncio drivers. `sqlite` and `odbc`
use blocking ones, which `threaded` runs in a thread. `byte_limit` ends a result that is too large.
"""
