-- An item gets a higher mark than any before it whenever it is held, or gets another body, cause or target while it is
-- held. So the highest mark at the time of a list tells which items that list could show. An item without a row has 0.
CREATE TABLE held_mark (
    mark INTEGER PRIMARY KEY AUTOINCREMENT,
    id INTEGER NOT NULL,                           -- the row of the delivery or of the message
    is_message INTEGER NOT NULL, UNIQUE (id, is_message)
) STRICT;

CREATE TRIGGER held_marked AFTER INSERT ON held BEGIN
    INSERT INTO held_mark (id, is_message) VALUES (new.id, new.target = '');
END;
CREATE TRIGGER held_unmarked AFTER DELETE ON held BEGIN
    DELETE FROM held_mark WHERE id = old.id AND is_message = (old.target = '');
END;
CREATE TRIGGER held_regrouped AFTER UPDATE OF target, fingerprint ON held
WHEN new.target <> old.target OR new.fingerprint <> old.fingerprint BEGIN
    DELETE FROM held_mark WHERE id = old.id AND is_message = (old.target = '');
    INSERT INTO held_mark (id, is_message) VALUES (new.id, new.target = '');
END;
CREATE TRIGGER held_delivery_edited AFTER UPDATE OF body, edited ON delivery
WHEN new.state IN ('dead', 'parked') AND old.state = new.state BEGIN
    DELETE FROM held_mark WHERE id = new.id AND is_message = 0;
    INSERT INTO held_mark (id, is_message) VALUES (new.id, 0);
END;
CREATE TRIGGER held_message_edited AFTER UPDATE OF edited ON message WHEN new.edited IS NOT old.edited BEGIN
    DELETE FROM held_mark WHERE id = new.id AND is_message = 1;
    INSERT INTO held_mark (id, is_message) SELECT id, 1 FROM held WHERE id = new.id AND target = '';
END;
