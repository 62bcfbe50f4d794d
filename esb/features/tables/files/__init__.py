"""The files of tables as bytes: reading uploads, writing downloads, and rewriting a file with new rows."""
