-- Stand-ins for the views of facts.sql, for reading a stopped store that has not been migrated yet.
CREATE TEMP VIEW message_facts AS SELECT id, derived_link('message', state, reason) AS gathered_into,
    derived_cause(iif(body IS NULL AND keys IS NULL, 'blank message', 'message'), state, reason) AS cause FROM message;
CREATE TEMP VIEW delivery_facts AS SELECT id, derived_cause('delivery', state, error) AS cause FROM delivery;
CREATE TEMP VIEW pause_facts AS SELECT scope, name, derived_cause('pause', by, reason) AS cause FROM pause;
CREATE TEMP VIEW plan_action AS SELECT rowid AS id, at, actor, what, object, why,
    derived_link('action', what, object) AS plan FROM action
    WHERE object IN (SELECT 'plan ' || hash FROM definition WHERE kind = 'plan');
