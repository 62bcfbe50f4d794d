-- The index of messages by uid; uid_index.py explains it. The condition for a hashed uid is the same word for word.
CREATE UNIQUE INDEX message_uid ON message (uid) WHERE NOT (substr(uid, 15, 1) = '8' AND made <> 'part');
CREATE VIEW sorted_uid AS SELECT id, uid FROM message WHERE NOT (substr(uid, 15, 1) = '8' AND made <> 'part');
CREATE TABLE hashed_uid (
    prefix TEXT NOT NULL, message INTEGER NOT NULL, PRIMARY KEY (prefix, message)
) STRICT, WITHOUT ROWID;
CREATE TABLE recent_uid (
    prefix TEXT NOT NULL, message INTEGER NOT NULL,
    is_gone INTEGER NOT NULL,                      -- 1: the entry is to be deleted
    PRIMARY KEY (prefix, message)
) STRICT, WITHOUT ROWID;
CREATE TABLE uid_sweep (slice INTEGER NOT NULL) STRICT;
INSERT INTO uid_sweep VALUES (0);

CREATE TRIGGER uid_added AFTER INSERT ON message WHEN substr(new.uid, 15, 1) = '8' AND new.made <> 'part' BEGIN
    INSERT INTO recent_uid VALUES (substr(new.uid, 1, 8), new.id, 0);
END;
CREATE TRIGGER source_id_removed AFTER DELETE ON ledger WHEN old.message_row IS NOT NULL AND NOT instr(old.key, ':')
AND NOT EXISTS (SELECT 1 FROM message WHERE id = old.message_row) BEGIN
    INSERT INTO recent_uid VALUES (substr(old.message, 1, 8), old.message_row, 1) ON CONFLICT DO UPDATE SET is_gone = 1;
END;

-- One of 256 new entries moves the next of 256 slices: the entries with the same first two digits.
CREATE TRIGGER uid_sweep_due AFTER INSERT ON recent_uid WHEN substr(new.prefix, 7) = '00' BEGIN
    UPDATE uid_sweep SET slice = (slice + 1) % 256;
END;
CREATE TRIGGER uid_swept AFTER UPDATE ON uid_sweep BEGIN
    INSERT INTO hashed_uid SELECT prefix, message FROM recent_uid
        WHERE prefix BETWEEN printf('%02x', new.slice) AND printf('%02xg', new.slice) AND NOT is_gone;
    DELETE FROM hashed_uid WHERE (prefix, message) IN (SELECT prefix, message FROM recent_uid
        WHERE prefix BETWEEN printf('%02x', new.slice) AND printf('%02xg', new.slice) AND is_gone);
    DELETE FROM recent_uid WHERE prefix BETWEEN printf('%02x', new.slice) AND printf('%02xg', new.slice);
END;
