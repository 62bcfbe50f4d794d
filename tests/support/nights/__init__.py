"""Nights of a job with lists: a real `esb run` with the configuration of the job's page, and a real database.

`jobs.py` has each job with its model, `faults.py` the ways to stop a database, and `site.py` the bus among them."""
