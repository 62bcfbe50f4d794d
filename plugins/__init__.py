"""The plugins that are shipped with esb: `steps`, `formats` and `adapters`. They import `esb` only and have the same
hooks as any other plugin. Begin with `steps/keep.py`, which is the shortest."""

from typing import Final

ON_DEMAND: Final = {
    "adapters.amqp": "source amqp, target amqp",
    "adapters.any_of": "target any_of",
    "adapters.as2": "source as2, target as2",
    "adapters.aws": "source eventbridge, source s3, source sqs, target eventbridge, target s3, target sqs",
    "adapters.command": "step run, target run",
    "adapters.counter": "target counter",
    "adapters.file": "source file, target file",
    "adapters.http": "source http, source poll, target http",
    "adapters.kafka": "step read_key, step write_key, source kafka, target kafka",
    "adapters.ldap": "target ldap",
    "adapters.mail": "source imap, source smtp, target smtp",
    "adapters.memory": "source memory, target memory",
    "adapters.mllp": "step hl7_ack, source mllp, target mllp",
    "adapters.mqtt": "source mqtt, target mqtt",
    "adapters.read_file": "target read_file",
    "adapters.remote_files": "source ftp, source sftp, source smb, target ftp, target sftp, target smb",
    "adapters.soap": "source soap, target soap",
    "adapters.sql": "source sql, target sql",
    "adapters.stomp": "source stomp, target stomp",
    "adapters.stream": "source serial, source tcp, target serial, target tcp",
    "adapters.timer": "source timer",
    "adapters.topic": "source topic",
    "formats.astm": "codec astm",
    "formats.avro": "codec avro",
    "formats.copybook": "codec copybook",
    "formats.csv": "codec csv",
    "formats.fixed": "codec fixed",
    "formats.form": "codec form",
    "formats.json": "codec json, codec jsonl",
    "formats.json_schema": "codec json_schema",
    "formats.msgpack": "codec msgpack",
    "formats.protobuf": "codec protobuf",
    "formats.text": "codec text",
    "formats.xlsx": "codec xlsx",
    "formats.yaml": "codec yaml",
    "formats.zip": "codec zip",
    "steps.answers": "step answers",
    "steps.ask": "step ask",
    "steps.cases": "step cases",
    "steps.check": "step check",
    "steps.cloudevents": "step cloudevent_read, step cloudevent_write",
    "steps.debezium": "step debezium",
    "steps.decide": "step decide",
    "steps.delay": "step delay",
    "steps.enrich": "step enrich",
    "steps.expire": "step expire",
    "steps.gather": "step gather",
    "steps.keep": "step keep",
    "steps.log": "step log",
    "steps.loop": "step loop",
    "steps.map": "step map",
    "steps.pgp": "step pgp_decrypt, step pgp_verify, step pgp_encrypt, step pgp_sign",
    "steps.protect": "step tokenize, step encrypt, step decrypt, step hash",
    "steps.python": "step python",
    "steps.read": "step read",
    "steps.remove": "step remove",
    "steps.repair": "step repair",
    "steps.reply": "step reply",
    "steps.resequence": "step resequence",
    "steps.saga": "step saga",
    "steps.sample": "step sample",
    "steps.set": "step set",
    "steps.split": "step split",
    "steps.store_body": "step store_body_over, step fetch_body",
    "steps.tap": "step tap",
    "steps.template": "step template",
    "steps.use": "step use",
    "steps.write": "step write",
    "steps.xslt": "step xslt",
}
"""Plugins that are imported when one of their components is used. Any other is imported at every start, which a plugin
with functions for expressions needs."""

FILE_READERS: Final = frozendict({".yaml": "formats.yaml", ".yml": "formats.yaml"})
"""Plugins whose `read_file` reads files of the configuration, such as contracts, before any component can be opened."""

WSDL_READER: Final = "adapters.soap.schemas"
"""The module that reads the schemas of a WSDL for contracts."""

SQL_NAMES: Final = "adapters.sql.names"
"""The module that takes the quotes from the name of a column."""

LOOKUP_READER: Final = "adapters.sql.lookups"
"""The module whose component `LOOKUP` reads the rows of lookups from databases."""

TABLE_READERS: Final = frozendict({".xlsx": ("formats.xlsx", "xlsx"), ".xlsm": ("formats.xlsx", "xlsx")})
"""Plugins whose `read_table` reads lookups and decision tables, each with the extra that it needs."""

TEXT_TABLE_READER: Final = "formats.csv.table"
"""The module whose `TextTable` reads all other tables."""
