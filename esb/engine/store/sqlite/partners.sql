-- The good documents of partners. `key` is a digest of the settings, and `digest` one of a name beside the list.
CREATE TABLE partner (id INTEGER PRIMARY KEY, key TEXT NOT NULL UNIQUE, kind TEXT, has_list INTEGER NOT NULL) STRICT;
CREATE TABLE partner_name (
    partner TEXT NOT NULL, digest INTEGER NOT NULL, PRIMARY KEY (partner, digest)
) STRICT, WITHOUT ROWID;
