"""The files of tables as bytes: reading uploads, and rewriting a file with new rows."""
