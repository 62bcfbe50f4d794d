"""The connections to each kind of database. They implement the interface in `../database.py`. Begin with
`connecting.py`."""
