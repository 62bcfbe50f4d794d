-- A source message id refers to its message by the row, which counts up. The uids of such messages are hashes: in an
-- index of uids each would change a page of its own in every commit.
ALTER TABLE ledger ADD COLUMN message_row INTEGER;
UPDATE ledger SET message_row = m.id FROM message m WHERE ledger.message = m.uid AND +ledger.scope = 'claim';
DROP INDEX ledger_message;
CREATE INDEX ledger_message ON ledger (message) WHERE scope <> 'claim';
CREATE INDEX ledger_message_row ON ledger (message_row) WHERE message_row IS NOT NULL;
