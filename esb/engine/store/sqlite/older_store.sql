-- Stand-ins for the newest tables, for reading a stopped store that has not been migrated yet. They exist only in
-- the reading connection.
CREATE TEMP TABLE sent (delivery, route, delivered_at, body, record);
CREATE TEMP TABLE held AS
    SELECT d.state, m.route, d.target, coalesce(d.fingerprint, '') AS fingerprint, m.accepted_at, d.id
        FROM delivery d JOIN message m ON m.id = d.message WHERE d.state IN ('dead', 'parked')
    UNION ALL SELECT state, route, '', fingerprint, accepted_at, id
        FROM message WHERE state IN ('quarantined', 'unmatched', 'dead') AND fingerprint IS NOT NULL;
CREATE INDEX temp.held_order ON held (state, route, target, fingerprint, accepted_at, id);
CREATE TEMP VIEW held_group AS SELECT state, route, target, fingerprint, count(*) AS n FROM held GROUP BY 1, 2, 3, 4;
CREATE TEMP VIEW retrying AS SELECT target, count(*) AS n FROM delivery WHERE state = 'due' AND attempts > 0 GROUP BY 1;
