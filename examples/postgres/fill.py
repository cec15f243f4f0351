#!/usr/bin/env python3
"""Copies Drachma's books into PostgreSQL, exactly once, and follows new changes.

Each page of the change stream and its cursor are stored in one PostgreSQL transaction. So this program can be killed
at any moment, and several copies can run at once. The token is read from DRACHMA_TOKEN.
"""

from __future__ import annotations

import argparse
import logging
import os
import socket
import sys
import threading
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict
from pathlib import Path

import drachma
import psycopg
from drachma.changes import ChangeStream, Page

END_HOLD = """UPDATE holds SET state = substr(%(type)s, length('hold_') + 1), posted = %(posted)s, ended_at = %(date)s
    WHERE debit = %(debit)s::numeric AND id = %(id)s AND state = 'open'"""
# The statement for each type of change. None of them skips duplicates: only the cursor prevents them.
STATEMENTS = {
    "ledger_defined": "INSERT INTO ledgers VALUES (%(ledger)s, %(ledger_name)s, %(scale)s)",
    "account_created": """INSERT INTO accounts (account, ledger, name, code, flags, created_at, closed)
        VALUES (%(account)s, %(ledger)s, %(account_name)s, %(code)s, %(flags)s, %(date)s, %(closed)s)""",
    "account_closed": "UPDATE accounts SET closed = true WHERE account = %(account)s::numeric",
    "account_opened": "UPDATE accounts SET closed = false WHERE account = %(account)s::numeric",
    "account_updated": """INSERT INTO updates (account, transaction_name, made_by, updated_at, frozen, overdraft_limit)
        VALUES (%(account)s, %(name)s, %(by)s, %(date)s, %(frozen)s, %(overdraft_limit)s)""",
    "account_forced": """INSERT INTO forced (transaction_id, debit, made_by)
        VALUES (%(transaction)s, %(account)s, %(by)s)""",
    "period_closed": """INSERT INTO closings (ledger, closed_before, made_by, closed_at)
        VALUES (%(ledger)s, %(closed_before)s, %(by)s, %(date)s)""",
    "transfer_posted": """INSERT INTO transfers
        (transaction_id, transaction_name, id, ledger, debit, credit, amount, code, posted_at, effective_at)
        VALUES (%(transaction)s, %(name)s, %(id)s, %(ledger)s, %(debit)s, %(credit)s, %(amount)s, %(code)s, %(date)s,
            %(effective_at)s)""",
    "hold_begun": """INSERT INTO holds (id, transaction_name, ledger, debit, credit, amount, code, begun_at, expires_at)
        VALUES (%(id)s, %(name)s, %(ledger)s, %(debit)s, %(credit)s, %(amount)s, %(code)s, %(date)s, %(expires_at)s)""",
    "hold_posted": END_HOLD,
    "hold_voided": END_HOLD,
    "hold_expired": END_HOLD,
}
# The totals to which a change adds its amount, and the sign. The money of a posted hold comes as a transfer.
TOTALS = {
    "transfer_posted": ("posted", 1),
    "hold_begun": ("pending", 1),
    "hold_posted": ("pending", -1),
    "hold_voided": ("pending", -1),
    "hold_expired": ("pending", -1),
}
ADD_TOTALS = """UPDATE accounts SET debits_posted = debits_posted + %s, credits_posted = credits_posted + %s,
    debits_pending = debits_pending + %s, credits_pending = credits_pending + %s WHERE account = %s::numeric"""
COLUMNS = ["debits_posted", "credits_posted", "debits_pending", "credits_pending"]
# Any number that no other user of the database locks.
SCHEMA_LOCK = 0x64726163686D61
# Errors that a new connection can fix. In a failover, the old primary may stay up and only refuse writes.
TRANSIENT = (drachma.NotFinal, psycopg.OperationalError, psycopg.errors.ReadOnlySqlTransaction)


def prepare(database: psycopg.Connection) -> None:
    """Creates the tables unless they exist."""
    # A copy that hangs in a transaction must not block the others indefinitely.
    database.execute("SET idle_in_transaction_session_timeout = '30s'")
    with database.transaction():
        database.execute("SELECT pg_advisory_xact_lock(%s)", [SCHEMA_LOCK])
        database.execute(Path(__file__).with_name("schema.sql").read_bytes())
        database.execute("INSERT INTO stream (cursor) SELECT 'start' WHERE NOT EXISTS (SELECT FROM stream)")


def store(database: psycopg.Connection, cursor: str, page: Page) -> None:
    """Stores the page that follows `cursor`, unless another copy has advanced the cursor meanwhile."""
    with database.transaction():
        # This locks the row, so a second copy waits here, and then finds another cursor.
        if not database.execute("UPDATE stream SET cursor = %s WHERE cursor = %s", [page.cursor, cursor]).rowcount:
            return
        # One update for each account, however many transfers it has in the page.
        totals: dict[int, dict[str, int]] = defaultdict(lambda: dict.fromkeys(COLUMNS, 0))
        with database.pipeline():
            for transaction in page.transactions:
                shared = {"transaction": transaction.id, "name": transaction.name, "date": transaction.date}
                shared["by"] = transaction.by
                for change in transaction.changes:
                    if change.type in STATEMENTS:
                        flags = list(change.flags or ())
                        values = asdict(change) | shared | {"flags": flags, "closed": "closed" in flags}
                        database.execute(STATEMENTS[change.type], values)
                    if change.type in TOTALS:
                        kind, sign = TOTALS[change.type]
                        totals[change.debit][f"debits_{kind}"] += sign * change.amount
                        totals[change.credit][f"credits_{kind}"] += sign * change.amount
            for account, sums in totals.items():
                database.execute(ADD_TOTALS, [*sums.values(), account])


@contextmanager
def watched(database: psycopg.Connection, timeout: int) -> Iterator[None]:
    """Cuts the connection if the block takes too long. A server that hangs or has vanished never closes it."""
    with socket.fromfd(database.fileno(), socket.AF_UNSPEC, socket.SOCK_STREAM) as line:
        timer = threading.Timer(timeout, line.shutdown, [socket.SHUT_RDWR])
        timer.start()
        try:
            yield
        except psycopg.Error as error:
            # A connection that breaks in a pipeline raises errors of several classes.
            if database.broken:
                raise psycopg.OperationalError(f"lost the connection: {error}") from error
            raise
        finally:
            timer.cancel()


def follow(stream: ChangeStream, url: str, timeout: int) -> None:
    """Copies pages until something fails. Of several hosts in `url`, it uses the one that accepts writes."""
    with psycopg.connect(url, autocommit=True, target_session_attrs="read-write", connect_timeout=timeout) as database:
        with watched(database, timeout):
            prepare(database)
        while True:
            # Only the database knows whether the last commit took effect, and survived a failover.
            with watched(database, timeout):
                [cursor] = database.execute("SELECT cursor FROM stream").fetchone()
            page = stream.page(cursor)
            with watched(database, timeout):
                store(database, cursor, page)


def main() -> None:
    """Waits out failures of either side. Exits on errors that a retry cannot fix."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("endpoints", help="URLs of Drachma nodes, with commas, such as http://127.0.0.1:7100")
    parser.add_argument("database", help="PostgreSQL connection string, such as postgresql:///books")
    parser.add_argument("--limit", type=int, default=1000, help="the most Drachma transactions in one commit")
    parser.add_argument("--timeout", type=int, default=60, help="the seconds after which PostgreSQL counts as gone")
    options = parser.parse_args()
    logging.basicConfig(format="%(asctime)s %(message)s")
    try:
        stream = drachma.Client(options.endpoints, os.environ.get("DRACHMA_TOKEN", "")).changes(limit=options.limit)
        while True:
            try:
                follow(stream, options.database, options.timeout)
            except TRANSIENT as error:
                logging.warning("retrying: %s", error)
                time.sleep(0.5)
    except (drachma.DrachmaError, psycopg.Error) as error:
        sys.exit(f"error: {error}")
    except KeyboardInterrupt:
        sys.exit(130)


if __name__ == "__main__":
    main()
