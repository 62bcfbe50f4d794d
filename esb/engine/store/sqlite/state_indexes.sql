-- The same indexes with conditions that are cheaper for open and done messages. For a list of three values SQLite
-- builds a table in every statement that reaches it, and that took a fifth of the time of a commit.
DROP INDEX message_held;
DROP INDEX message_held_age;
DROP INDEX message_full;
DROP INDEX message_bare;
CREATE INDEX message_held ON message (state, id, route)
    WHERE state NOT IN ('open', 'done') AND state IN ('quarantined', 'unmatched', 'dead');
CREATE INDEX message_held_age ON message (route, closed_at)
    WHERE state NOT IN ('open', 'done') AND state IN ('quarantined', 'unmatched', 'dead');
CREATE INDEX message_full ON message (route, closed_at)
    WHERE closed_at IS NOT NULL AND body IS NOT NULL
    AND (state = 'done' OR state NOT IN ('quarantined', 'unmatched', 'dead'));
CREATE INDEX message_bare ON message (route, closed_at)
    WHERE closed_at IS NOT NULL AND body IS NULL
    AND (state = 'done' OR state NOT IN ('quarantined', 'unmatched', 'dead'));
