-- Facts that were only in texts before. `derived_cause` and `derived_link` call `derive_facts`.
ALTER TABLE message ADD COLUMN cause TEXT NOT NULL DEFAULT '';
ALTER TABLE message ADD COLUMN gathered_into TEXT NOT NULL DEFAULT '';
ALTER TABLE delivery ADD COLUMN cause TEXT NOT NULL DEFAULT '';
ALTER TABLE attempt ADD COLUMN batch TEXT NOT NULL DEFAULT '';
ALTER TABLE pause ADD COLUMN cause TEXT NOT NULL DEFAULT '';
ALTER TABLE action ADD COLUMN plan TEXT NOT NULL DEFAULT '';

-- The indexes lead to the rows with a text. Only rows with a fact are written.
UPDATE message INDEXED BY message_reason SET gathered_into = derived_link('message', state, reason)
    WHERE reason <> '' AND state = 'gathered';
UPDATE message INDEXED BY message_reason
    SET cause = derived_cause(iif(body IS NULL AND keys IS NULL, 'blank message', 'message'), state, reason)
    WHERE reason <> '' AND gathered_into = ''
    AND derived_cause(iif(body IS NULL AND keys IS NULL, 'blank message', 'message'), state, reason) <> '';
UPDATE delivery INDEXED BY delivery_reason SET cause = derived_cause('delivery', state, error)
    WHERE error <> '' AND derived_cause('delivery', state, error) <> '';
UPDATE attempt SET batch = derived_link('attempt', code, params) WHERE code = 'D641' AND params IS NOT NULL;
UPDATE pause SET cause = derived_cause('pause', by, reason);
UPDATE action SET plan = derived_link('action', what, object)
    WHERE object IN (SELECT 'plan ' || hash FROM definition WHERE kind = 'plan');

-- Commands read the facts through these views, for which older_facts.sql has stand-ins.
CREATE VIEW message_facts AS SELECT id, cause, gathered_into FROM message;
CREATE VIEW delivery_facts AS SELECT id, cause FROM delivery;
CREATE VIEW pause_facts AS SELECT scope, name, cause FROM pause;
-- The journal's chain covers `object` and not `plan`, so the two must agree.
CREATE VIEW plan_action AS SELECT rowid AS id, at, actor, what, object, why, plan FROM action
    WHERE plan <> '' AND object = 'plan ' || plan;
