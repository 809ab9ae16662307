"""The work of the FastAPI and Flask examples: make an invoice, and store it."""

import json
import sqlite3
import threading
from contextlib import closing

SCHEMA = """
CREATE TABLE IF NOT EXISTS latest (
    topic TEXT, key TEXT, kafka_partition INTEGER, kafka_offset INTEGER,
    kafka_time INTEGER, invoice TEXT,
    PRIMARY KEY (topic, key)
)
"""

# SQLite allows one writer at a time, and threads that poll for its lock can starve.
writing = threading.Lock()


class BadMessage(Exception):
    """A message that no retry can fix."""


def handle(headers: dict[str, str], value: bytes) -> str:
    """Store an order's invoice and return it. The headers' names are in lower case."""
    try:
        order = json.loads(value)  # a tombstone has an empty body, and fails here
        cents = 250 * int(order["quantity"])
        invoice = json.dumps({"order": order["id"], "cents": cents})
    except (ValueError, KeyError, TypeError, OverflowError, RecursionError) as error:
        raise BadMessage("not an order") from error
    with writing, closing(sqlite3.connect("invoices.db", timeout=1)) as db, db:
        db.execute(SCHEMA)
        save(db, headers, invoice)
    return invoice  # even if it was too old to store: its reply may not be written yet


def save(db: sqlite3.Connection, headers: dict[str, str], invoice: str) -> None:
    """Store the key's latest invoice, unless a later message has already done so."""
    partition = int(headers["marshal-partition"])
    offset = int(headers["marshal-offset"])
    # The ID ends with the timestamp, unless the record is a CloudEvent of its own.
    generated = headers.get("ce-type") == "marshal.message"
    timestamp = int(headers["ce-id"].rpartition("/")[2]) if generated else 0
    # A message with a null key gets its own row. No percent-encoded key has a space.
    key = headers.get("marshal-key", f"{partition} {offset} {timestamp}")
    db.execute(
        """
        INSERT INTO latest
            (topic, key, kafka_partition, kafka_offset, kafka_time, invoice)
        VALUES (?, ?, ?, ?, ?, ?)
        ON CONFLICT (topic, key) DO UPDATE SET
            kafka_partition = excluded.kafka_partition,
            kafka_offset = excluded.kafka_offset,
            kafka_time = excluded.kafka_time,
            invoice = excluded.invoice
        WHERE excluded.kafka_offset >= latest.kafka_offset
           OR excluded.kafka_time > latest.kafka_time
           OR excluded.kafka_partition <> latest.kafka_partition
        """,
        (headers["marshal-topic"], key, partition, offset, timestamp, invoice),
    )
