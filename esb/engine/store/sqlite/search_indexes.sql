-- What a search reads. Each is narrow and grows at its end, so that it costs little when a message is accepted.
CREATE INDEX message_time ON message (accepted_at, id, route, state);
CREATE INDEX message_reason ON message (id, reason) WHERE reason <> '';
CREATE INDEX delivery_reason ON delivery (message, error) WHERE error <> '';
CREATE TABLE file_name (message INTEGER PRIMARY KEY, name TEXT NOT NULL) STRICT;
INSERT INTO file_name SELECT id, folded_file_name(source) FROM message
    WHERE made = 'source' AND instr(source, CAST('name' AS BLOB)) AND folded_file_name(source) <> '';
