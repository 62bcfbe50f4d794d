-- Counts of what needs attention, so that status, page and metrics need not count rows. Triggers keep them: no
-- statement that changes a state can forget them. `target` is '' for a message that ended in planning.
-- The columns of the key come first: otherwise the integrity check of SQLite 3.40 reports NULL values that are none.
CREATE TABLE held (
    id INTEGER NOT NULL,                           -- the row of the delivery or of the message
    target TEXT NOT NULL, state TEXT NOT NULL, route TEXT NOT NULL, fingerprint TEXT NOT NULL, accepted_at REAL NOT NULL,
    PRIMARY KEY (id, target)
) STRICT, WITHOUT ROWID;
CREATE INDEX held_order ON held (state, route, target, fingerprint, accepted_at, id);
CREATE TABLE held_group (
    state TEXT NOT NULL, route TEXT NOT NULL, target TEXT NOT NULL, fingerprint TEXT NOT NULL, n INTEGER NOT NULL,
    PRIMARY KEY (state, route, target, fingerprint)
) STRICT, WITHOUT ROWID;
CREATE TABLE retrying (target TEXT PRIMARY KEY, n INTEGER NOT NULL) STRICT, WITHOUT ROWID;

CREATE TRIGGER held_added AFTER INSERT ON held BEGIN
    INSERT INTO held_group VALUES (new.state, new.route, new.target, new.fingerprint, 1)
        ON CONFLICT DO UPDATE SET n = n + 1;
END;
CREATE TRIGGER held_removed AFTER DELETE ON held BEGIN
    UPDATE held_group SET n = n - 1
        WHERE (state, route, target, fingerprint) = (old.state, old.route, old.target, old.fingerprint);
    DELETE FROM held_group
        WHERE (state, route, target, fingerprint) = (old.state, old.route, old.target, old.fingerprint) AND n = 0;
END;

CREATE TRIGGER delivery_added AFTER INSERT ON delivery WHEN new.state IN ('dead', 'parked') BEGIN
    INSERT INTO held SELECT new.id, new.target, new.state, route, coalesce(new.fingerprint, ''), accepted_at
        FROM message WHERE id = new.message;
END;
CREATE TRIGGER delivery_changed AFTER UPDATE OF state, target, fingerprint, attempts ON delivery
WHEN old.state IN ('dead', 'parked') OR new.state IN ('dead', 'parked') OR old.attempts > 0 OR new.state = 'due' BEGIN
    DELETE FROM held WHERE id = old.id AND target = old.target;
    INSERT INTO held SELECT new.id, new.target, new.state, route, coalesce(new.fingerprint, ''), accepted_at
        FROM message WHERE id = new.message AND new.state IN ('dead', 'parked');
    UPDATE retrying SET n = n - 1 WHERE target = old.target AND old.state = 'due' AND old.attempts > 0;
    INSERT INTO retrying SELECT new.target, 1 WHERE new.state = 'due' AND new.attempts > 0
        ON CONFLICT DO UPDATE SET n = n + 1;
END;
CREATE TRIGGER delivery_removed AFTER DELETE ON delivery WHEN old.state <> 'delivered' BEGIN
    DELETE FROM held WHERE id = old.id AND target = old.target;
    UPDATE retrying SET n = n - 1 WHERE target = old.target AND old.state = 'due' AND old.attempts > 0;
END;

CREATE TRIGGER message_added AFTER INSERT ON message WHEN new.fingerprint IS NOT NULL BEGIN
    INSERT INTO held SELECT new.id, '', new.state, new.route, new.fingerprint, new.accepted_at
        WHERE new.state IN ('quarantined', 'unmatched', 'dead');
END;
CREATE TRIGGER message_changed AFTER UPDATE OF state, fingerprint ON message
WHEN old.fingerprint IS NOT NULL OR new.fingerprint IS NOT NULL BEGIN
    DELETE FROM held WHERE id = old.id AND target = '';
    INSERT INTO held SELECT new.id, '', new.state, new.route, new.fingerprint, new.accepted_at
        WHERE new.fingerprint IS NOT NULL AND new.state IN ('quarantined', 'unmatched', 'dead');
END;
CREATE TRIGGER message_removed AFTER DELETE ON message WHEN old.fingerprint IS NOT NULL BEGIN
    DELETE FROM held WHERE id = old.id AND target = '';
END;

INSERT INTO held SELECT d.id, d.target, d.state, m.route, coalesce(d.fingerprint, ''), m.accepted_at
    FROM delivery d JOIN message m ON m.id = d.message WHERE d.state IN ('dead', 'parked');
INSERT INTO held SELECT id, '', state, route, fingerprint, accepted_at
    FROM message WHERE state IN ('quarantined', 'unmatched', 'dead') AND fingerprint IS NOT NULL;
INSERT INTO retrying SELECT target, count(*) FROM delivery WHERE state = 'due' AND attempts > 0 GROUP BY 1;
