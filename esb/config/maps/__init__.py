"""Two languages of the configuration that are built on CEL: `[map.NAME]` for trees, and templates for whole texts."""
