-- Drafts of tables and of the configuration, the history of each table, and the use of its rows.
CREATE TABLE draft (
    id TEXT PRIMARY KEY, kind TEXT NOT NULL, revision INTEGER NOT NULL, about BLOB NOT NULL, content BLOB NOT NULL
) STRICT;
CREATE TABLE table_change (
    id TEXT PRIMARY KEY, name TEXT NOT NULL, at REAL NOT NULL,
    pending INTEGER NOT NULL,                      -- 1 until the file is known to be written
    about BLOB NOT NULL, content BLOB              -- NULL: pruned
) STRICT;
CREATE INDEX table_change_name ON table_change (name, at);
CREATE TABLE row_use (
    name TEXT NOT NULL, key TEXT NOT NULL, n INTEGER NOT NULL, last REAL NOT NULL, PRIMARY KEY (name, key)
) STRICT, WITHOUT ROWID;
