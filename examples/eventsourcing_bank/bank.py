"""Save an aggregate of the eventsourcing package, and load it again."""

from uuid import UUID

from eventsourcing.application import Application
from eventsourcing.domain import Aggregate, event


class Account(Aggregate):
    """An account, whose events are its deposits."""

    def __init__(self) -> None:
        self.balance = 0

    @event("Deposited")
    def deposit(self, amount: int) -> None:
        """Add an amount to the balance."""
        self.balance += amount


class Bank(Application[UUID]):
    """An application that keeps its events in a kafkalite store."""

    env = {"PERSISTENCE_MODULE": "kafkalite.contrib.eventsourcing", "KAFKALITE_STORE": "bank.klite"}  # noqa: RUF012


with Bank() as bank:
    account = Account()
    account.deposit(100)
    bank.save(account)
    print(bank.repository.get(account.id).balance)
