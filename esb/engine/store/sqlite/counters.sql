CREATE TABLE counter (
    name TEXT PRIMARY KEY, last INTEGER NOT NULL, at REAL NOT NULL,
    confirmed INTEGER NOT NULL DEFAULT 0           -- 1: an operator has set it since the counters became uncertain
) STRICT, WITHOUT ROWID;
CREATE TABLE counted (ticket BLOB PRIMARY KEY, numbers BLOB NOT NULL, expires REAL NOT NULL) STRICT, WITHOUT ROWID;
CREATE INDEX counted_expires ON counted (expires);
CREATE TABLE awaited (
    id TEXT NOT NULL UNIQUE, key TEXT NOT NULL, envelope TEXT NOT NULL, title TEXT NOT NULL, target TEXT NOT NULL,
    messages TEXT NOT NULL,                        -- their uids: entries outlive rows, and may be of other stores
    attempt TEXT NOT NULL, sent REAL NOT NULL, due REAL, state TEXT NOT NULL, reason TEXT NOT NULL DEFAULT '',
    answer TEXT NOT NULL DEFAULT '', expires REAL NOT NULL
) STRICT;
CREATE INDEX awaited_key ON awaited (key);
CREATE INDEX awaited_envelope ON awaited (envelope) WHERE envelope <> '';
CREATE INDEX awaited_open ON awaited (state, due) WHERE state IN ('waiting', 'refused');
CREATE INDEX awaited_expires ON awaited (expires);
