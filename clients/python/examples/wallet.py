"""A wallet in euros: top-up, payment with a fee, card hold and capture, refund, payout and statement.

`DRACHMA_TOKEN=... python wallet.py URL[,URL...]`. Every payment has a name, so running it again moves no money.
"""

from __future__ import annotations

import os
import sys

import drachma
from drachma.books import Hold, Leg, PaymentRejected

ALICE, SHOP = "wallet:alice", "wallet:shop"
# Money enters from an account that may go below zero. It mirrors the wallet's bank account, with the opposite sign.
BANK, FEES = "wallet:bank", "wallet:fees"


def main(endpoints: str) -> None:
    """A day in the life of a customer and a shop."""
    with drachma.Client(endpoints, os.environ["DRACHMA_TOKEN"]) as client:
        books = client.books
        books.define("EUR", scale=2)
        books.create("EUR", BANK, rule="none")
        for name in (ALICE, SHOP, FEES):
            books.create("EUR", name)

        # Take each name from your own data, such as the number of the bank transfer. After a crash, or after
        # `drachma.NotFinal`, make the same call again: it pays once.
        top_up = books.pay("wallet:top-up-1", [Leg("EUR", BANK, ALICE, "50.00")])
        print("top-up: committed", "before" if top_up.replayed else "now")

        # A payment with a fee: both, or neither.
        order = [Leg("EUR", ALICE, SHOP, "20.00"), Leg("EUR", ALICE, FEES, "0.35")]
        books.pay("wallet:order-1", order, reference="invoice 88")

        # Card payment: 10 euros are held for a week at most; 8.50 are captured, and the rest is released.
        books.pay("wallet:auth-1", [Leg("EUR", ALICE, SHOP, "10.00")], hold=Hold(seconds=7 * 86_400))
        books.capture("wallet:capture-1", "wallet:auth-1", ["8.50"])

        # A refund of a part of the price. All refunds together can never exceed it.
        books.reverse("wallet:refund-1", "wallet:order-1", ["5.00", "0.00"])

        try:
            books.pay("wallet:order-2", [Leg("EUR", ALICE, SHOP, "1000.00")])
        except PaymentRejected as rejected:
            print(rejected)

        payout = books.pay("wallet:payout-1", [Leg("EUR", SHOP, BANK, sweep=True)])
        print("paid out:", payout.transfers[0].amount)

        statement = books.statement("EUR", ALICE)
        for entry in statement.entries:
            print(f"  {entry.at:%Y-%m-%d %H:%M}  {entry.transaction!s:18} {entry.amount:+8}")
        print("balance:", statement.closing)


if __name__ == "__main__":
    main(sys.argv[1])
