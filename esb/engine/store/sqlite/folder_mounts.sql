-- The mount on which a source or target last saw a folder. Paths are bytes, because they need not be UTF-8.
CREATE TABLE folder_mount (
    component TEXT NOT NULL,
    folder BLOB NOT NULL,
    mount_point BLOB NOT NULL,
    file_system TEXT NOT NULL,
    at REAL NOT NULL,
    PRIMARY KEY (component, folder)
) STRICT, WITHOUT ROWID;
