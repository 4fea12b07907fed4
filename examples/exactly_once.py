"""Exactly-once processing: workers turn payments into bookings, and are killed in the process.

    python examples/exactly_once.py

One transaction commits a booking together with the offset of its payment. Three workers are killed before they commit;
the fourth finishes. Every payment is booked once.
"""

import multiprocessing
import os
import tempfile
from collections import Counter
from pathlib import Path

import kafkalite

PAYMENTS = 40
FATAL_PAYMENTS = (7, 19, 31)
"""Each of these payments kills the first worker that receives it."""


def die_once(deaths: kafkalite.Topic[bytes, int], payment: int) -> None:
    """Exit without any cleanup, as if killed, unless this payment has already killed a worker."""
    earlier_payments = [death.value for death in deaths.read()]
    if payment not in earlier_payments:
        deaths.append(payment)
        os._exit(1)


def book(path: Path) -> None:
    """Book all pending payments."""
    with kafkalite.connect(path) as store, store.producer(transactional_id="bookkeeper") as producer:
        payments = store.topic("payments", value=int)
        bookings = store.topic("bookings", value=int)
        deaths = store.topic("deaths", value=int)

        with store.consumer_group("bookkeeping", payments, enable_auto_commit=False) as group:
            for payment in group.records(until="end"):
                with producer.transaction(group) as tx:
                    tx.send(bookings, payment.value)
                    if payment.value in FATAL_PAYMENTS:
                        # The record of the death must outlast the transaction that it interrupts.
                        with store.autocommit():
                            die_once(deaths, payment.value)


def main() -> None:
    """Write the payments, run the workers, and verify the bookings."""
    spawn = multiprocessing.get_context("spawn")
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory) / "bank.klite"
        with kafkalite.connect(path) as store:
            store.topic("bookings", value=int)
            store.topic("deaths", value=int)
            store.topic("payments", value=int).append_many(range(PAYMENTS))

        killed_count = 0
        while True:
            worker = spawn.Process(target=book, args=(path,))
            worker.start()
            worker.join()
            if worker.exitcode == 0:
                break
            killed_count += 1
        print("workers killed:", killed_count)

        with kafkalite.connect(path) as store:
            booking_counts = Counter(record.value for record in store.topic("bookings", value=int).read())
            duplicates = [payment for payment, count in booking_counts.items() if count > 1]
            print("payments booked:", len(booking_counts), "more than once:", len(duplicates))
            print("check:", "clean" if store.check().ok else "damaged")


if __name__ == "__main__":
    main()
