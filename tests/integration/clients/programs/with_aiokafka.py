"""The client scenarios, implemented with aiokafka."""

import asyncio
import signal
import sys

from aiokafka import AIOKafkaConsumer, AIOKafkaProducer
from aiokafka.admin import AIOKafkaAdminClient, NewTopic


async def produce(bootstrap: str, topic: str, codec: str) -> None:
    compression = None if codec == "none" else codec
    async with AIOKafkaProducer(bootstrap_servers=bootstrap, compression_type=compression) as producer:
        for line in sys.stdin:
            await producer.send(topic, line.rstrip("\n").encode())


async def consume(bootstrap: str, topics: str, group: str) -> None:
    task = asyncio.current_task()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
    consumer = AIOKafkaConsumer(
        *topics.split("|"), bootstrap_servers=bootstrap, group_id=group, auto_offset_reset="earliest"
    )
    async with consumer:
        try:
            async for record in consumer:
                print(record.value.decode(), flush=True)
        except asyncio.CancelledError:
            task.uncancel()


async def transact(bootstrap: str, topic: str, output: str) -> None:
    task = asyncio.current_task()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)

    consumer = AIOKafkaConsumer(
        topic, bootstrap_servers=bootstrap, group_id=output, auto_offset_reset="earliest", enable_auto_commit=False,
        isolation_level="read_committed",
    )  # fmt: skip

    async with consumer, AIOKafkaProducer(bootstrap_servers=bootstrap, transactional_id=output) as producer:
        try:
            while True:
                polled = await consumer.getmany(timeout_ms=100, max_records=10)
                # Each batch is written twice: in a transaction that is aborted, then in one that is committed.
                for is_commit in (False, True) if polled else ():
                    await producer.begin_transaction()
                    for records in polled.values():
                        for record in records:
                            await producer.send_and_wait(output, record.value)
                    if is_commit:
                        offsets = {place: records[-1].offset + 1 for place, records in polled.items()}
                        await producer.send_offsets_to_transaction(offsets, output)
                        await producer.commit_transaction()
                    else:
                        await producer.abort_transaction()
        except asyncio.CancelledError:
            task.uncancel()


async def administrate(bootstrap: str, work: str, *arguments: object) -> object:
    client = AIOKafkaAdminClient(bootstrap_servers=bootstrap)
    await client.start()
    try:
        return await getattr(client, work)(*arguments)
    finally:
        await client.close()


async def create(bootstrap: str, topic: str) -> None:
    await administrate(bootstrap, "create_topics", [NewTopic(topic, 3, 1)])


async def describe(bootstrap: str, topic: str) -> None:
    (description,) = await administrate(bootstrap, "describe_topics", [topic])
    print(f"PartitionCount: {len(description['partitions'])}")


async def delete(bootstrap: str, topic: str) -> None:
    await administrate(bootstrap, "delete_topics", [topic])


asyncio.run(globals()[sys.argv[1]](*sys.argv[2:]))
