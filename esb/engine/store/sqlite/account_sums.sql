-- The totals of the accounting become a view, so that a commit of the present hour changes one page less.
-- `n` is the sum of all hours but the newest `hour`, whose row of `account` the view adds.
DROP TRIGGER account_added;
DROP TRIGGER account_changed;
DROP TRIGGER account_removed;
DROP TABLE account_total;
CREATE TABLE account_sum (
    book TEXT NOT NULL, name TEXT NOT NULL, entry TEXT NOT NULL, hour INTEGER NOT NULL, n INTEGER NOT NULL,
    PRIMARY KEY (book, name, entry)
) STRICT, WITHOUT ROWID;
-- Beside max(), a bare column has the value of the row with the maximum.
INSERT INTO account_sum SELECT book, name, entry, max(hour), sum(n) - n FROM account GROUP BY 1, 2, 3;
CREATE VIEW account_total AS SELECT book, name, entry, s.n + coalesce(a.n, 0) AS n
    FROM account_sum s LEFT JOIN account a USING (book, name, hour, entry);

CREATE TRIGGER account_added AFTER INSERT ON account BEGIN
    UPDATE account_sum SET n = n + new.n WHERE (book, name, entry) = (new.book, new.name, new.entry) AND hour > new.hour;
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
    UPDATE account_sum SET n = n - old.n WHERE (book, name, entry) = (old.book, old.name, old.entry) AND hour <> old.hour;
END;
