"""A wallet in euros: top-up, payment with a fee, card hold and capture, refund, statement, and a crash in between.

`python wallet.py HOST:PORT[,HOST:PORT...] [JOURNAL]`, against a cluster on which any account can be created.
"""

from __future__ import annotations

import asyncio
import json
import sqlite3
import sys
from datetime import datetime, timedelta, timezone

import drachma
from drachma import NewAccount, Result, Transfer, new_id

# A ledger is a currency. Amounts are in cents.
EUR = 978
# Money enters from an account that may go below zero. It mirrors the wallet's bank account, with the opposite sign.
BANK, FEES = 500_000, 500_001
# Codes are your own transfer types; statements can be filtered by them.
TOP_UP, PAYMENT, FEE, CARD, REFUND = 10, 20, 21, 30, 40


class Wallet:
    """Makes each payment exactly once, even after a crash.

    It writes every payment to a journal, with its ids, before it sends it. When the wallet starts, it repeats the
    payments without a final outcome: under the same ids they take effect once.
    """

    def __init__(self, client: drachma.Client, journal: str) -> None:
        """Opens the journal, a SQLite file."""
        self.client = client
        self.journal = sqlite3.connect(journal, isolation_level=None)
        self.journal.execute("CREATE TABLE IF NOT EXISTS payment (transfers TEXT, outcome TEXT)")

    async def open_accounts(self, *customers: int) -> None:
        """Creates the accounts; existing ones stay as they are."""
        owing = [NewAccount(BANK, EUR, flags=drachma.NO_LIMIT), NewAccount(FEES, EUR)]
        created = await self.client.create_accounts([*owing, *(NewAccount(one, EUR) for one in customers)])
        assert all(one in (drachma.CreateResult.CREATED, drachma.CreateResult.EXISTS) for one in created), created

    async def resume(self) -> list[Result]:
        """Repeats the payments without a final outcome. Call it first."""
        rows = self.journal.execute("SELECT rowid, transfers FROM payment WHERE outcome IS NULL").fetchall()
        return [result for row, transfers in rows for result in await self._send(row, transfers)]

    async def pay(self, *transfers: Transfer) -> list[Result]:
        """Makes transfers that take effect together, or not at all."""
        return await self._send(*self.note(*transfers))

    def note(self, *transfers: Transfer) -> tuple[int, str]:
        """Writes a payment to the journal: from then on it will be made, exactly once."""
        fields = [[getattr(one, name) for name in Transfer.__dataclass_fields__] for one in transfers]
        text = json.dumps(fields)
        row = self.journal.execute("INSERT INTO payment (transfers) VALUES (?)", [text]).lastrowid
        assert row is not None
        return row, text

    async def _send(self, row: int, text: str) -> list[Result]:
        transfers = [Transfer(*fields) for fields in json.loads(text)]
        # All but the last are linked to the next one.
        chain = [(one, place + 1 < len(transfers)) for place, one in enumerate(transfers)]
        results = await self.client.linked(chain)
        if all(result.final for result in results):
            self.journal.execute("UPDATE payment SET outcome = ? WHERE rowid = ?", [results[-1].status, row])
        return results

    async def statement(self, account: int, since: datetime, until: datetime) -> None:
        """Prints the posted transfers of a period, with their dates."""
        async for row in self.client.posted(account, since=since, until=until):
            amount = row.transfer.amount if row.transfer.credit == account else -row.transfer.amount
            print(f"  {row.posted_at:%Y-%m-%d %H:%M}  code {row.transfer.code}  {amount / 100:+8.2f}")


async def main(endpoints: str, journal: str) -> None:
    """A day in the life of two customers and a shop."""
    async with await drachma.connect(endpoints) as client:
        wallet = Wallet(client, journal)
        await wallet.resume()
        # New customers each time, so that the example can run again.
        alice, shop = new_id(), new_id()
        await wallet.open_accounts(alice, shop)

        # Top-up: 50 euros have arrived by bank transfer.
        await wallet.pay(Transfer(new_id(), BANK, alice, 50_00, EUR, TOP_UP))

        # A payment with a fee: both, or neither.
        price = Transfer(new_id(), alice, shop, 20_00, EUR, PAYMENT)
        await wallet.pay(price, Transfer(new_id(), alice, FEES, 35, EUR, FEE))

        # Card payment: 10 euros are held for a week at most; 8.50 are captured, and the rest is released.
        hold = new_id()
        await client.pend(alice, shop, 10_00, id=hold, ledger=EUR, code=CARD, expires=timedelta(days=7))
        await client.post(hold, alice, shop, 8_50)

        # A refund is a transfer back; the user data refers to the payment.
        await wallet.pay(Transfer(new_id(), shop, alice, 5_00, EUR, REFUND, user_data_128=price.id))

        # Too large: it is rejected, and nothing has moved.
        (refused,) = await wallet.pay(Transfer(new_id(), alice, shop, 1_000_00, EUR, PAYMENT))
        print("1000 euros:", refused.error)

        # A crash: the payment was sent, and the process ended before the response. The next process repeats it.
        _, text = wallet.note(Transfer(new_id(), alice, shop, 1_00, EUR, PAYMENT))
        await client.linked([(Transfer(*json.loads(text)[0]), False)])
        (again,) = await Wallet(client, journal).resume()
        print("after the crash:", again.status, "before" if again.replayed else "now")

        now = datetime.now(timezone.utc)
        print("statement:")
        await wallet.statement(alice, now - timedelta(days=30), now + timedelta(days=1))
        print("balances:", await client.balance(alice) / 100, await client.balance(shop) / 100)


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], sys.argv[2] if len(sys.argv) > 2 else "wallet.db"))
