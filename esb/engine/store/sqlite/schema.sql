-- The whole schema of the store. A new store is made from this file alone. migrations.py brings an older store to the
-- same result, so each change here needs a migration there. Begin with `message`, `delivery` and `ledger`.
--
-- Times are seconds since the epoch, UTC. The INTEGER columns `message`, `delivery` and `body` hold ids of those tables.
-- ../encryption/columns.py lists the columns that an encrypted store seals. No other program may write to the file.
-- It has the ID ESB1 in its header, and its format in user_version.

-- ==== The store ======================================================================================================

-- The one row that describes this store.
CREATE TABLE node (
    id TEXT NOT NULL,
    generation INTEGER NOT NULL,                    -- raised by a restore
    clean INTEGER NOT NULL DEFAULT 1,               -- 0 while a bus has the store open
    seen REAL, boot TEXT, up REAL,                  -- the last saved time, and the machine's own count (R12)
    -- the last row numbers given out, so that pruning frees none
    body INTEGER NOT NULL DEFAULT 0, message INTEGER NOT NULL DEFAULT 0, delivery INTEGER NOT NULL DEFAULT 0,
    written_by TEXT NOT NULL DEFAULT '',            -- the version of esb that was started last
    has_older_parts INTEGER NOT NULL DEFAULT 1      -- 1 until a start has run parts/older_parts.py
) STRICT;

-- A configuration, by its hash.
CREATE TABLE definition (hash TEXT PRIMARY KEY, kind TEXT NOT NULL, body BLOB NOT NULL, at REAL NOT NULL) STRICT;

-- ==== The outbox =====================================================================================================

-- A body: its size, its SHA-256, and its bytes or the name of its file.
CREATE TABLE body (
    id INTEGER PRIMARY KEY, sha256 BLOB, size INTEGER NOT NULL, media TEXT NOT NULL DEFAULT '', encoding TEXT,
    key_id TEXT, data BLOB, file TEXT
) STRICT;
CREATE INDEX body_file ON body (id) WHERE file IS NOT NULL;

-- A message. It is open until its planning and all its deliveries have ended.
CREATE TABLE message (
    id INTEGER PRIMARY KEY,
    uid TEXT NOT NULL,                              -- the ID that users see
    made TEXT NOT NULL,                             -- by a source, a split, another route and so on
    parent INTEGER, part INTEGER,                   -- the message that it was made of, and its index there
    last INTEGER NOT NULL DEFAULT 0, root INTEGER, tenant TEXT, caller TEXT NOT NULL DEFAULT '', route TEXT NOT NULL,
    table_hash TEXT NOT NULL DEFAULT '',            -- the hash of its configuration in `definition`
    accepted_at REAL NOT NULL,
    stage TEXT NOT NULL DEFAULT '',                 -- where planning goes on; '' when it is finished
    state TEXT NOT NULL, reason TEXT NOT NULL DEFAULT '',
    open INTEGER NOT NULL DEFAULT 0,                -- deliveries that wait, and 1 while planning is not finished
    worst INTEGER NOT NULL DEFAULT 0,               -- the gravest end of its deliveries so far
    body INTEGER,                                   -- NULL: pruned
    edited INTEGER,                                 -- the body that replaced it; the original stays
    headers BLOB, source BLOB, keys BLOB, trace BLOB, parts INTEGER NOT NULL DEFAULT 0, expires REAL,
    fingerprint TEXT,                               -- groups held messages with the same kind of failure
    closed_at REAL, cause TEXT NOT NULL DEFAULT '',
    gathered_into TEXT NOT NULL DEFAULT ''          -- the uid of the message that its group has made
) STRICT;
CREATE INDEX message_staged ON message (id) WHERE stage <> '';
CREATE INDEX message_parts ON message (parent, part) WHERE parent IS NOT NULL;
CREATE INDEX message_probe ON message (route, state) WHERE caller >= 'esb-probe ' AND caller < 'esb-probe!';
CREATE INDEX message_asks ON message (id) WHERE open = 1 AND stage >= 'remote:' AND stage < 'remote;';
CREATE INDEX message_time ON message (accepted_at, id, route, state);
CREATE INDEX message_reason ON message (id, reason) WHERE reason <> '';
-- The next four conditions test the usual states first. For a list of three values SQLite builds a table in every
-- statement that reaches it, and that would take a fifth of the time of a commit.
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
-- Only the uids that count up: see "Finding a message" below.
CREATE UNIQUE INDEX message_uid ON message (uid) WHERE NOT (substr(uid, 15, 1) = '8' AND made <> 'part');
CREATE INDEX message_active ON message (id) WHERE stage <> '' AND stage NOT GLOB 'turn:*';

-- A message on its way to one target.
CREATE TABLE delivery (
    id INTEGER PRIMARY KEY, message INTEGER NOT NULL, target TEXT NOT NULL,
    nr INTEGER NOT NULL DEFAULT 1,                  -- counts those to one target; from 1000 the requests of steps
    round INTEGER NOT NULL DEFAULT 0,               -- above 0 for a repeat of a delivered one
    state TEXT NOT NULL,
    due REAL,                                       -- the time of the next attempt
    order_key TEXT, seq INTEGER,                    -- its order key, and its place among those with that key
    line INTEGER,                                   -- 1: is in its key's line; 2: stuck, and the line parks
    attempts INTEGER NOT NULL DEFAULT 0, crashes INTEGER NOT NULL DEFAULT 0,
    maybe_sent INTEGER NOT NULL DEFAULT 0,          -- 1: the target may have it already
    body INTEGER, edited INTEGER, size INTEGER NOT NULL DEFAULT 0, params BLOB, expires REAL, since REAL,
    holder TEXT,                                    -- the queue of RabbitMQ to which it was forwarded
    origin TEXT, error TEXT NOT NULL DEFAULT '', note TEXT NOT NULL DEFAULT '', fingerprint TEXT, ended_at REAL,
    batch TEXT NOT NULL DEFAULT '', cause TEXT NOT NULL DEFAULT '',
    UNIQUE (message, target, nr, round)
) STRICT;
CREATE INDEX delivery_due ON delivery (target, due, id) WHERE state = 'due' AND due IS NOT NULL;
CREATE INDEX delivery_tried ON delivery (target, id) WHERE state = 'due' AND attempts > 0;
CREATE INDEX delivery_line ON delivery (target, order_key, seq) WHERE line IS NOT NULL;
CREATE INDEX delivery_held ON delivery (state, id, target) WHERE state IN ('dead', 'parked');
CREATE INDEX delivery_forwarded ON delivery (target, id) WHERE state = 'forwarded';
CREATE INDEX delivery_asks ON delivery (expires) WHERE nr >= 1000 AND expires IS NOT NULL AND ended_at IS NULL;
CREATE INDEX delivery_batch ON delivery (batch, id)
    WHERE batch <> '' AND state IN ('due', 'forwarded', 'parked', 'dead');
CREATE INDEX delivery_reason ON delivery (message, error) WHERE error <> '';

-- An attempt of a delivery; of many failures the first 10 and the last 40. It has fields and no prose, because prose
-- cannot be masked later.
CREATE TABLE attempt (
    delivery INTEGER NOT NULL, n INTEGER NOT NULL, at REAL NOT NULL, node TEXT NOT NULL DEFAULT '', class TEXT NOT NULL,
    code TEXT NOT NULL, place TEXT NOT NULL DEFAULT '', params BLOB, ms REAL NOT NULL DEFAULT 0,
    batch TEXT NOT NULL DEFAULT '',
    PRIMARY KEY (delivery, n)
) STRICT, WITHOUT ROWID;

-- An attempt as its target saw it: the request and the response.
CREATE TABLE sent (
    delivery INTEGER PRIMARY KEY ON CONFLICT REPLACE, route TEXT NOT NULL, delivered_at REAL, body INTEGER NOT NULL,
    record BLOB NOT NULL
) STRICT;
CREATE INDEX sent_delivered ON sent (route, delivered_at) WHERE delivered_at IS NOT NULL;

-- The backlog of a target (R9), so that a start need not count it.
CREATE TABLE waiting (target TEXT PRIMARY KEY, rows INTEGER NOT NULL, bytes INTEGER NOT NULL) STRICT, WITHOUT ROWID;

-- The place of a message among those with its key in the `order_by` of a route.
CREATE TABLE turn (
    seq INTEGER PRIMARY KEY, line TEXT NOT NULL, key TEXT NOT NULL, message INTEGER NOT NULL UNIQUE, mode TEXT NOT NULL
) STRICT;
CREATE INDEX turn_line ON turn (line, key, seq);

-- A pause that outlives a restart.
CREATE TABLE pause (
    scope TEXT NOT NULL, name TEXT NOT NULL, reason TEXT NOT NULL, until REAL, by TEXT NOT NULL DEFAULT '',
    cause TEXT NOT NULL DEFAULT '',
    PRIMARY KEY (scope, name)
) STRICT, WITHOUT ROWID;

-- A file or body that was in progress when a process died (R15).
CREATE TABLE crash (
    kind TEXT NOT NULL, key TEXT NOT NULL, n INTEGER NOT NULL, at REAL NOT NULL, PRIMARY KEY (kind, key)
) STRICT, WITHOUT ROWID;

-- ==== Repeats and sources ============================================================================================

-- An idempotency key or a source message ID that this node has accepted.
CREATE TABLE ledger (
    scope TEXT NOT NULL, key TEXT NOT NULL,
    sha256 BLOB,                                    -- of the first body, which tells a repeat from a conflict
    message TEXT NOT NULL,                          -- its uid, because entries outlive rows
    state TEXT NOT NULL DEFAULT 'open',
    answer_body BLOB,                               -- the reply that a repeat gets
    expires REAL NOT NULL,
    message_row INTEGER,                            -- for a source message ID: the row of its message
    PRIMARY KEY (scope, key)
) STRICT, WITHOUT ROWID;
CREATE INDEX ledger_expires ON ledger (expires);
CREATE INDEX ledger_message ON ledger (message) WHERE scope <> 'claim';
CREATE INDEX ledger_message_row ON ledger (message_row) WHERE message_row IS NOT NULL;

-- An idempotency key of the group of nodes, and the node that has it.
CREATE TABLE keyring (
    scope TEXT NOT NULL, key TEXT NOT NULL, node TEXT NOT NULL, sha256 BLOB NOT NULL, expires REAL NOT NULL,
    PRIMARY KEY (scope, key)
) STRICT, WITHOUT ROWID;
CREATE INDEX keyring_expires ON keyring (expires);

-- The position of a source, or of one of its partitions.
CREATE TABLE cursor (
    source TEXT NOT NULL, name TEXT NOT NULL DEFAULT '', value BLOB, PRIMARY KEY (source, name)
) STRICT, WITHOUT ROWID;

-- The mount on which a source or target last saw a folder. Paths are bytes, because they need not be UTF-8.
CREATE TABLE folder_mount (
    component TEXT NOT NULL, folder BLOB NOT NULL, mount_point BLOB NOT NULL, file_system TEXT NOT NULL,
    at REAL NOT NULL,
    PRIMARY KEY (component, folder)
) STRICT, WITHOUT ROWID;

-- ==== Planning after the commit ======================================================================================

-- A part of a split that stands for many rows: see ../parts.
CREATE TABLE joined (
    message INTEGER PRIMARY KEY, rows INTEGER NOT NULL,
    -- the reserved number and the uid of its last row
    last_message INTEGER NOT NULL, last_uid TEXT NOT NULL
) STRICT;
CREATE INDEX joined_uid ON joined (last_uid);

-- The age of a part that repeats or corrects a failed one, as a JSON list. It is saved before the part has a row.
CREATE TABLE inherited_age (uid TEXT PRIMARY KEY, age TEXT NOT NULL, expires REAL NOT NULL) STRICT, WITHOUT ROWID;
CREATE INDEX inherited_age_expires ON inherited_age (expires);

-- A group that a step gathers, and a message in it.
CREATE TABLE state (
    route TEXT NOT NULL, step TEXT NOT NULL, key TEXT NOT NULL, round INTEGER NOT NULL, version INTEGER, value BLOB,
    due REAL, held INTEGER NOT NULL DEFAULT 0, since REAL, table_hash TEXT NOT NULL DEFAULT '', about BLOB,
    PRIMARY KEY (route, step, key, round)
) STRICT;
CREATE INDEX state_due ON state (due) WHERE due IS NOT NULL;
CREATE INDEX state_held ON state (route, step, since) WHERE held > 0;
CREATE TABLE item (
    round INTEGER NOT NULL, step TEXT NOT NULL, place INTEGER NOT NULL, message INTEGER NOT NULL, value BLOB,
    PRIMARY KEY (round, step, place, message)
) STRICT, WITHOUT ROWID;

-- The reply of another system to the request of a step.
CREATE TABLE answer (
    message INTEGER NOT NULL, step INTEGER NOT NULL, target TEXT NOT NULL, about BLOB NOT NULL, data BLOB, nr INTEGER,
    kept TEXT,
    PRIMARY KEY (message, step, target)
) STRICT;

-- Unused. It is part of the format.
CREATE TABLE timer (due REAL NOT NULL, kind TEXT NOT NULL, ref TEXT NOT NULL, PRIMARY KEY (due, kind, ref)) STRICT;

-- ==== Topics, counters and partners ==================================================================================

-- An event of a topic, and the position of a subscriber.
CREATE TABLE event (
    seq INTEGER PRIMARY KEY AUTOINCREMENT, topic TEXT NOT NULL, message INTEGER NOT NULL, at REAL NOT NULL
) STRICT;
CREATE INDEX event_topic ON event (topic, seq);
CREATE INDEX event_message ON event (message);
CREATE TABLE subscription (
    name TEXT PRIMARY KEY, pattern TEXT NOT NULL, position INTEGER NOT NULL, round INTEGER NOT NULL DEFAULT 0,
    live INTEGER NOT NULL DEFAULT 1
) STRICT, WITHOUT ROWID;

-- A counter, and the numbers that a delivery or a message has got.
CREATE TABLE counter (
    name TEXT PRIMARY KEY, last INTEGER NOT NULL, at REAL NOT NULL,
    confirmed INTEGER NOT NULL DEFAULT 0            -- 1: an operator has set it since the counters became uncertain
) STRICT, WITHOUT ROWID;
CREATE TABLE counted (ticket BLOB PRIMARY KEY, numbers BLOB NOT NULL, expires REAL NOT NULL) STRICT, WITHOUT ROWID;
CREATE INDEX counted_expires ON counted (expires);

-- A sent interchange, and its acknowledgement.
CREATE TABLE awaited (
    id TEXT NOT NULL UNIQUE, key TEXT NOT NULL, envelope TEXT NOT NULL, title TEXT NOT NULL, target TEXT NOT NULL,
    messages TEXT NOT NULL,                         -- their uids: entries outlive rows, and may be of other stores
    attempt TEXT NOT NULL, sent REAL NOT NULL, due REAL, state TEXT NOT NULL, reason TEXT NOT NULL DEFAULT '',
    answer TEXT NOT NULL DEFAULT '', expires REAL NOT NULL
) STRICT;
CREATE INDEX awaited_key ON awaited (key);
CREATE INDEX awaited_envelope ON awaited (envelope) WHERE envelope <> '';
CREATE INDEX awaited_open ON awaited (state, due) WHERE state IN ('waiting', 'refused');
CREATE INDEX awaited_expires ON awaited (expires);

-- The good documents of partners. `key` is a digest of the settings, and `digest` one of a name beside the list.
CREATE TABLE partner (id INTEGER PRIMARY KEY, key TEXT NOT NULL UNIQUE, kind TEXT, has_list INTEGER NOT NULL) STRICT;
CREATE TABLE partner_name (
    partner TEXT NOT NULL, digest INTEGER NOT NULL, PRIMARY KEY (partner, digest)
) STRICT, WITHOUT ROWID;

-- The outcome of a delivery, for the node that has accepted its message.
CREATE TABLE receipt (
    id INTEGER PRIMARY KEY, node TEXT NOT NULL, data BLOB NOT NULL, at REAL NOT NULL, sent INTEGER NOT NULL DEFAULT 0
) STRICT;
CREATE INDEX receipt_unsent ON receipt (id) WHERE sent = 0;

-- The replies of an old and a new target, and their differences.
CREATE TABLE heard (
    pair TEXT NOT NULL, old INTEGER NOT NULL, target TEXT NOT NULL, message TEXT NOT NULL, at REAL NOT NULL,
    answer BLOB NOT NULL,
    PRIMARY KEY (pair, old)
) STRICT;
CREATE INDEX heard_target ON heard (target, at);
CREATE TABLE comparison (
    target TEXT NOT NULL, what TEXT NOT NULL, n INTEGER NOT NULL, first REAL NOT NULL, last REAL NOT NULL,
    example TEXT NOT NULL, message TEXT NOT NULL,
    PRIMARY KEY (target, what)
) STRICT, WITHOUT ROWID;

-- The requests of a caller on one day, for its quota.
CREATE TABLE caller_day (
    day INTEGER NOT NULL, source TEXT NOT NULL, caller TEXT NOT NULL, version TEXT NOT NULL, accepted INTEGER NOT NULL,
    refused INTEGER NOT NULL, last REAL NOT NULL,
    PRIMARY KEY (day, source, caller, version)
) STRICT, WITHOUT ROWID;

-- ==== The values at targets that overwrite: see ../outbox/value_index.py =============================================

-- A write. `key`, `detail` and `line` are digests. `name` is the ID of the delivery, which may be pruned.
CREATE TABLE newest_value (
    id INTEGER PRIMARY KEY, target TEXT NOT NULL, key TEXT NOT NULL, age BLOB NOT NULL, delivery INTEGER NOT NULL,
    name TEXT NOT NULL, detail TEXT NOT NULL, line TEXT NOT NULL, fields TEXT NOT NULL, route TEXT NOT NULL,
    content TEXT NOT NULL DEFAULT ''
) STRICT;
CREATE INDEX newest_value_key ON newest_value (target, key, detail);

-- `way` is 'key' where the order key names the one record, 'values' once the writes are in `newest_value`, and else
-- 'pending'. `stamp` identifies the definition of the target's records.
CREATE TABLE indexed_delivery (
    delivery INTEGER PRIMARY KEY, stamp INTEGER NOT NULL, way TEXT NOT NULL, key TEXT
) STRICT;
CREATE INDEX indexed_delivery_key ON indexed_delivery (way, key);

-- ==== Finding a message ==============================================================================================

-- A business key of a message, and the name of the file that it came from.
CREATE TABLE keyed (
    value TEXT NOT NULL, name TEXT NOT NULL, message INTEGER NOT NULL, PRIMARY KEY (value, name, message)
) STRICT, WITHOUT ROWID;
CREATE TABLE file_name (message INTEGER PRIMARY KEY, name TEXT NOT NULL) STRICT;

-- The index by uid, which uid_index.py explains. The condition for a hashed uid must be the same word for word.
CREATE VIEW sorted_uid AS SELECT id, uid FROM message WHERE NOT (substr(uid, 15, 1) = '8' AND made <> 'part');
CREATE TABLE hashed_uid (
    prefix TEXT NOT NULL, message INTEGER NOT NULL, PRIMARY KEY (prefix, message)
) STRICT, WITHOUT ROWID;
CREATE TABLE recent_uid (
    prefix TEXT NOT NULL, message INTEGER NOT NULL,
    is_gone INTEGER NOT NULL,                       -- 1: the entry is to be deleted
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

-- Commands read these columns through views, for which older_facts.sql has stand-ins.
CREATE VIEW message_facts AS SELECT id, cause, gathered_into FROM message;
CREATE VIEW delivery_facts AS SELECT id, cause FROM delivery;
CREATE VIEW pause_facts AS SELECT scope, name, cause FROM pause;

-- ==== What needs attention ===========================================================================================

-- Status, page and metrics read these tables, and need not count rows. Triggers keep them, so that no statement that
-- changes a state can forget them. The columns of a key come first, because the integrity check of SQLite 3.40 would
-- otherwise report NULL values that are none.

-- A dead or parked delivery, or a held message. It keeps its row, and so its mark, while its state stays.
CREATE TABLE held (
    id INTEGER NOT NULL,                            -- the row of the delivery or of the message
    target TEXT NOT NULL,                           -- '' for a message that ended in planning
    state TEXT NOT NULL, route TEXT NOT NULL, fingerprint TEXT NOT NULL, accepted_at REAL NOT NULL,
    is_outdated INTEGER NOT NULL DEFAULT 0,
    PRIMARY KEY (id, target)
) STRICT, WITHOUT ROWID;
CREATE INDEX held_order ON held (state, route, target, fingerprint, is_outdated, accepted_at, id);

-- The number of held items that are alike, and of the deliveries that wait for another attempt.
CREATE TABLE held_group (
    state TEXT NOT NULL, route TEXT NOT NULL, target TEXT NOT NULL, fingerprint TEXT NOT NULL,
    is_outdated INTEGER NOT NULL, n INTEGER NOT NULL,
    PRIMARY KEY (state, route, target, fingerprint, is_outdated)
) STRICT, WITHOUT ROWID;
CREATE TABLE retrying (target TEXT PRIMARY KEY, n INTEGER NOT NULL) STRICT, WITHOUT ROWID;

CREATE TRIGGER delivery_removed AFTER DELETE ON delivery WHEN old.state <> 'delivered' BEGIN
    DELETE FROM held WHERE id = old.id AND target = old.target;
    UPDATE retrying SET n = n - 1 WHERE target = old.target AND old.state = 'due' AND old.attempts > 0;
END;
CREATE TRIGGER delivery_added AFTER INSERT ON delivery WHEN new.state IN ('dead', 'parked') BEGIN
    INSERT INTO held SELECT new.id, new.target, new.state, route, coalesce(new.fingerprint, ''), accepted_at, 0
        FROM message WHERE id = new.message;
END;
CREATE TRIGGER delivery_changed AFTER UPDATE OF state, target, fingerprint, attempts ON delivery
WHEN old.state IN ('dead', 'parked') OR new.state IN ('dead', 'parked') OR old.attempts > 0 OR new.state = 'due' BEGIN
    DELETE FROM held WHERE id = old.id AND target = old.target AND new.state <> old.state;
    UPDATE held SET target = new.target, fingerprint = coalesce(new.fingerprint, '')
        WHERE id = old.id AND target = old.target;
    INSERT INTO held SELECT new.id, new.target, new.state, route, coalesce(new.fingerprint, ''), accepted_at, 0
        FROM message WHERE id = new.message AND new.state IN ('dead', 'parked') AND new.state <> old.state;
    UPDATE retrying SET n = n - 1 WHERE target = old.target AND old.state = 'due' AND old.attempts > 0;
    INSERT INTO retrying SELECT new.target, 1 WHERE new.state = 'due' AND new.attempts > 0
        ON CONFLICT DO UPDATE SET n = n + 1;
END;

CREATE TRIGGER message_removed AFTER DELETE ON message WHEN old.fingerprint IS NOT NULL BEGIN
    DELETE FROM held WHERE id = old.id AND target = '';
END;
CREATE TRIGGER message_added AFTER INSERT ON message WHEN new.fingerprint IS NOT NULL BEGIN
    INSERT INTO held SELECT new.id, '', new.state, new.route, new.fingerprint, new.accepted_at, 0
        WHERE new.state IN ('quarantined', 'unmatched', 'dead');
END;
CREATE TRIGGER message_changed AFTER UPDATE OF state, fingerprint ON message
WHEN old.fingerprint IS NOT NULL OR new.fingerprint IS NOT NULL BEGIN
    DELETE FROM held WHERE id = old.id AND target = '' AND (new.state <> old.state OR new.fingerprint IS NULL);
    INSERT INTO held SELECT new.id, '', new.state, new.route, new.fingerprint, new.accepted_at, 0
        WHERE new.fingerprint IS NOT NULL AND new.state IN ('quarantined', 'unmatched', 'dead')
        ON CONFLICT DO UPDATE SET fingerprint = excluded.fingerprint;
END;

CREATE TRIGGER held_added AFTER INSERT ON held BEGIN
    INSERT INTO held_group VALUES (new.state, new.route, new.target, new.fingerprint, new.is_outdated, 1)
        ON CONFLICT DO UPDATE SET n = n + 1;
END;
CREATE TRIGGER held_changed AFTER UPDATE ON held BEGIN
    INSERT INTO held_group VALUES (new.state, new.route, new.target, new.fingerprint, new.is_outdated, 1)
        ON CONFLICT DO UPDATE SET n = n + 1;
    UPDATE held_group SET n = n - 1 WHERE (state, route, target, fingerprint, is_outdated)
        = (old.state, old.route, old.target, old.fingerprint, old.is_outdated);
END;
CREATE TRIGGER held_removed AFTER DELETE ON held BEGIN
    UPDATE held_group SET n = n - 1 WHERE (state, route, target, fingerprint, is_outdated)
        = (old.state, old.route, old.target, old.fingerprint, old.is_outdated);
END;
CREATE TRIGGER held_group_emptied AFTER UPDATE ON held_group WHEN new.n = 0 BEGIN
    DELETE FROM held_group WHERE (state, route, target, fingerprint, is_outdated)
        = (new.state, new.route, new.target, new.fingerprint, new.is_outdated);
END;

-- An item gets a higher mark than any before it whenever it is held, or gets another body, cause or target while it is
-- held. So the highest mark at the time of a list tells which items that list could show. An item without a row has 0.
CREATE TABLE held_mark (
    mark INTEGER PRIMARY KEY AUTOINCREMENT,
    id INTEGER NOT NULL,                            -- the row of the delivery or of the message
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

-- A guess that has probably given messages a wrong result, and one of these messages. The columns from `route` to
-- `lacks` are those of `MadeGuess`.
CREATE TABLE notice (
    name TEXT PRIMARY KEY, route TEXT NOT NULL,
    section TEXT NOT NULL,                          -- the keys of the step, target or source, as a JSON array
    text TEXT NOT NULL, place TEXT NOT NULL, meaning TEXT NOT NULL, remedy TEXT NOT NULL, lacks TEXT NOT NULL,
    settings TEXT NOT NULL,                         -- a hash of the settings that could correct it
    is_over INTEGER NOT NULL DEFAULT 0,             -- 1: the missing field is back
    named INTEGER NOT NULL DEFAULT 0                -- the number of its rows in `notice_message`
) STRICT;
CREATE TABLE notice_message (
    id INTEGER PRIMARY KEY, notice TEXT NOT NULL, uid TEXT NOT NULL,
    whole TEXT NOT NULL,                            -- the uid of the split message, for a row without a message, or ''
    UNIQUE (notice, uid)
) STRICT;

-- ==== The accounting (R19) ===========================================================================================

-- A count of one hour.
CREATE TABLE account (
    book TEXT NOT NULL, name TEXT NOT NULL, hour INTEGER NOT NULL, entry TEXT NOT NULL, n INTEGER NOT NULL,
    PRIMARY KEY (book, name, hour, entry)
) STRICT, WITHOUT ROWID;

-- `n` is the sum of all hours but the newest `hour`, whose count the view adds. So a commit changes one page less.
CREATE TABLE account_sum (
    book TEXT NOT NULL, name TEXT NOT NULL, entry TEXT NOT NULL, hour INTEGER NOT NULL, n INTEGER NOT NULL,
    PRIMARY KEY (book, name, entry)
) STRICT, WITHOUT ROWID;
CREATE VIEW account_total AS SELECT book, name, entry, s.n + coalesce(a.n, 0) AS n
    FROM account_sum s LEFT JOIN account a USING (book, name, hour, entry);
CREATE TRIGGER account_added AFTER INSERT ON account BEGIN
    UPDATE account_sum SET n = n + new.n
        WHERE (book, name, entry) = (new.book, new.name, new.entry) AND hour > new.hour;
    UPDATE account_sum SET hour = new.hour,
        n = (SELECT n FROM account_total WHERE (book, name, entry) = (new.book, new.name, new.entry))
        WHERE (book, name, entry) = (new.book, new.name, new.entry) AND hour < new.hour;
    INSERT INTO account_sum VALUES (new.book, new.name, new.entry, new.hour, 0) ON CONFLICT DO NOTHING;
END;
CREATE TRIGGER account_changed AFTER UPDATE OF n ON account BEGIN
    UPDATE account_sum SET n = n + new.n - old.n
        WHERE (book, name, entry) = (old.book, old.name, old.entry) AND hour <> old.hour;
END;
CREATE TRIGGER account_removed AFTER DELETE ON account BEGIN
    UPDATE account_sum SET n = n - old.n
        WHERE (book, name, entry) = (old.book, old.name, old.entry) AND hour <> old.hour;
END;

-- ==== The journal: see ../journal_chain.py ===========================================================================

-- An action of an operator with its reason. `number`, `salt`, `digest` and `hash` link it into a chain.
CREATE TABLE action (
    at REAL NOT NULL, actor TEXT NOT NULL, what TEXT NOT NULL, object TEXT NOT NULL, why TEXT NOT NULL DEFAULT '',
    number INTEGER NOT NULL DEFAULT 0, salt BLOB NOT NULL DEFAULT x'', digest BLOB NOT NULL DEFAULT x'',
    hash BLOB NOT NULL DEFAULT x'', plan TEXT NOT NULL DEFAULT ''
) STRICT;
CREATE INDEX action_chain ON action (what) WHERE what IN ('redact', 'retention');

-- The end of the chain, and a range of its records that was removed.
CREATE TABLE action_head (number INTEGER NOT NULL, hash BLOB NOT NULL) STRICT;
INSERT INTO action_head VALUES (0, zeroblob(32));
CREATE TABLE action_gap (
    first INTEGER PRIMARY KEY, last INTEGER NOT NULL, before BLOB NOT NULL, before_last BLOB NOT NULL, at REAL NOT NULL,
    actor TEXT NOT NULL, what TEXT NOT NULL, digest BLOB NOT NULL
) STRICT;

-- The actions of a plan. The chain covers `object` and not `plan`, so the two must agree.
CREATE VIEW plan_action AS SELECT rowid AS id, at, actor, what, object, why, plan FROM action
    WHERE plan <> '' AND object = 'plan ' || plan;

-- ==== Drafts and tables ==============================================================================================

-- A draft of a table or of the configuration.
CREATE TABLE draft (
    id TEXT PRIMARY KEY, kind TEXT NOT NULL, revision INTEGER NOT NULL, about BLOB NOT NULL, content BLOB NOT NULL
) STRICT;

-- A change in the history of a table, and the use of one of its rows.
CREATE TABLE table_change (
    id TEXT PRIMARY KEY, name TEXT NOT NULL, at REAL NOT NULL,
    pending INTEGER NOT NULL,                       -- 1 until the file is known to be written
    about BLOB NOT NULL,
    content BLOB                                    -- NULL: pruned
) STRICT;
CREATE INDEX table_change_name ON table_change (name, at);
CREATE TABLE row_use (
    name TEXT NOT NULL, key TEXT NOT NULL, n INTEGER NOT NULL, last REAL NOT NULL, PRIMARY KEY (name, key)
) STRICT, WITHOUT ROWID;

-- ==== Encryption, legal holds and erasure ============================================================================

-- A key with which rows are sealed, and the position of a conversion to another key.
CREATE TABLE store_key (id TEXT PRIMARY KEY, is_current INTEGER NOT NULL) STRICT, WITHOUT ROWID;
CREATE TABLE conversion (id INTEGER PRIMARY KEY, position BLOB NOT NULL) STRICT;

-- A legal hold, and a message that it keeps from pruning.
CREATE TABLE legal_hold (
    name TEXT PRIMARY KEY,
    route TEXT NOT NULL,                            -- '' for a hold on a subject
    checked REAL NOT NULL DEFAULT 0,                -- when its messages were listed in `on_hold`
    about BLOB NOT NULL
) STRICT;
CREATE TABLE on_hold (message INTEGER NOT NULL, hold TEXT NOT NULL, PRIMARY KEY (message, hold)) STRICT, WITHOUT ROWID;

-- An erasure of a subject's data.
CREATE TABLE erasure (
    id TEXT PRIMARY KEY, about BLOB NOT NULL, is_purged INTEGER NOT NULL,
    waits INTEGER NOT NULL                          -- messages that it cannot erase yet
) STRICT;
