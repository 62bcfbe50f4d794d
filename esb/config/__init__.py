"""The configuration: `routes.toml` with its includes, contracts and lookups, loaded into one `Config`.

Begin in `loader.py`. `model.py` and `specs/` have the typed values, `sections/` a reader for each section of the file,
`lint/` the checks that need the whole configuration, and `toml/` the positions and messages of problems."""
