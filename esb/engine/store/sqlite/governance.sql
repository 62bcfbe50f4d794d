-- Encryption
CREATE TABLE store_key (id TEXT PRIMARY KEY, is_current INTEGER NOT NULL) STRICT, WITHOUT ROWID;
CREATE TABLE conversion (id INTEGER PRIMARY KEY, position BLOB NOT NULL) STRICT;

-- Legal holds
CREATE TABLE legal_hold (
    name TEXT PRIMARY KEY, route TEXT NOT NULL,    -- '' for a hold on a subject
    checked REAL NOT NULL DEFAULT 0,               -- when its messages were listed in `on_hold`
    about BLOB NOT NULL
) STRICT;
CREATE TABLE on_hold (message INTEGER NOT NULL, hold TEXT NOT NULL, PRIMARY KEY (message, hold)) STRICT, WITHOUT ROWID;
CREATE TABLE erasure (
    id TEXT PRIMARY KEY, about BLOB NOT NULL, is_purged INTEGER NOT NULL,
    waits INTEGER NOT NULL                         -- messages that it cannot erase yet
) STRICT;

-- The journal's chain
ALTER TABLE action ADD COLUMN number INTEGER NOT NULL DEFAULT 0;
ALTER TABLE action ADD COLUMN salt BLOB NOT NULL DEFAULT x'';
ALTER TABLE action ADD COLUMN digest BLOB NOT NULL DEFAULT x'';
ALTER TABLE action ADD COLUMN hash BLOB NOT NULL DEFAULT x'';
CREATE INDEX action_chain ON action (what) WHERE what IN ('redact', 'retention');
CREATE TABLE action_head (number INTEGER NOT NULL, hash BLOB NOT NULL) STRICT;
CREATE TABLE action_gap (
    first INTEGER PRIMARY KEY, last INTEGER NOT NULL, before BLOB NOT NULL, before_last BLOB NOT NULL, at REAL NOT NULL,
    actor TEXT NOT NULL, what TEXT NOT NULL, digest BLOB NOT NULL
) STRICT;

-- Callers and their quotas
CREATE TABLE caller_day (
    day INTEGER NOT NULL, source TEXT NOT NULL, caller TEXT NOT NULL, version TEXT NOT NULL,
    accepted INTEGER NOT NULL, refused INTEGER NOT NULL, last REAL NOT NULL, PRIMARY KEY (day, source, caller, version)
) STRICT, WITHOUT ROWID;
