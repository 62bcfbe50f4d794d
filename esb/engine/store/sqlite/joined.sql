-- The parts of many rows: see esb/engine/store/parts. A part of a release up to 1.0 counts as one row.
CREATE TABLE joined (
    message INTEGER PRIMARY KEY, rows INTEGER NOT NULL,
    last_message INTEGER NOT NULL, last_uid TEXT NOT NULL      -- the reserved number and the uid of its last row
) STRICT;
CREATE INDEX joined_uid ON joined (last_uid);
