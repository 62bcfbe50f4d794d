"""The endpoints for the data of one person: find, export and erase it, and legal holds."""
