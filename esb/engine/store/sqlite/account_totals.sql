-- The sums of the accounting over all hours, so that status and page cost the same however old the store is.
-- `esb account` does not use them.
CREATE TABLE account_total (
    book TEXT NOT NULL, name TEXT NOT NULL, entry TEXT NOT NULL, n INTEGER NOT NULL, PRIMARY KEY (book, name, entry)
) STRICT, WITHOUT ROWID;
INSERT INTO account_total SELECT book, name, entry, sum(n) FROM account GROUP BY 1, 2, 3;

CREATE TRIGGER account_added AFTER INSERT ON account BEGIN
    INSERT INTO account_total VALUES (new.book, new.name, new.entry, new.n) ON CONFLICT DO UPDATE SET n = n + new.n;
END;
CREATE TRIGGER account_changed AFTER UPDATE OF n ON account BEGIN
    UPDATE account_total SET n = n + new.n - old.n WHERE (book, name, entry) = (old.book, old.name, old.entry);
END;
CREATE TRIGGER account_removed AFTER DELETE ON account BEGIN
    UPDATE account_total SET n = n - old.n WHERE (book, name, entry) = (old.book, old.name, old.entry);
END;
