-- A guess that has probably given messages a wrong result. The columns from `route` to `lacks` are those of `MadeGuess`.
CREATE TABLE notice (
    name TEXT PRIMARY KEY,
    route TEXT NOT NULL,
    section TEXT NOT NULL,  -- the keys of the step, target or source, as a JSON array
    text TEXT NOT NULL,
    place TEXT NOT NULL,
    meaning TEXT NOT NULL,
    remedy TEXT NOT NULL,
    lacks TEXT NOT NULL,
    settings TEXT NOT NULL,  -- a hash of the settings that could correct it, as they were at its last message
    is_over INTEGER NOT NULL DEFAULT 0,  -- the missing field is back
    named INTEGER NOT NULL DEFAULT 0  -- the number of its rows in notice_message
) STRICT;

CREATE TABLE notice_message (
    id INTEGER PRIMARY KEY,
    notice TEXT NOT NULL,
    uid TEXT NOT NULL,
    whole TEXT NOT NULL,  -- the uid of the split message, or ''. It stands for a row that has no message of its own
    UNIQUE (notice, uid)
) STRICT;
