// The works of a client, done with @platformatic/kafka.
import { readFileSync } from "node:fs";
import { Admin, Consumer, FetchIsolationLevels, Producer } from "@platformatic/kafka";

const [work, bootstrap, topic, argument] = process.argv.slice(2);
const options = { clientId: "platformatic", bootstrapBrokers: [bootstrap] };

async function administrate(act) {
  const admin = new Admin(options);
  await act(admin);
  await admin.close();
}

async function consume(more, handle) {
  const consumer = new Consumer({ ...options, groupId: argument, maxWaitTime: 200, ...more });
  const stream = await consumer.consume({ topics: topic.split("|"), mode: "committed", fallbackMode: "earliest" });
  process.on("SIGTERM", () => stream.close());
  for await (const message of stream) {
    await handle(message, consumer);
  }
  await consumer.close(true);
}

const print = ({ value }) => console.log(value.toString());

const works = {
  async produce() {
    const producer = new Producer({ ...options, compression: argument, autocreateTopics: true });
    const lines = readFileSync(0, "utf8").trimEnd().split("\n");
    await producer.send({ messages: lines.map((line) => ({ topic, value: Buffer.from(line) })) });
    await producer.close();
  },
  consume: () => consume({}, print),
  join: () => consume({ groupProtocol: "consumer" }, print),
  async transact() {
    const producer = new Producer({ ...options, idempotent: true, transactionalId: argument });
    const reading = { autocommit: false, isolationLevel: FetchIsolationLevels.READ_COMMITTED };
    await consume(reading, async (message, consumer) => {
      for (const isCommit of [false, true]) {
        const transaction = await producer.beginTransaction();
        await transaction.send({ messages: [{ topic: argument, value: message.value }] });
        await transaction.addConsumer(consumer);
        await transaction.addOffset(message);
        await (isCommit ? transaction.commit() : transaction.abort());
      }
    });
    await producer.close();
  },
  create: () => administrate((admin) => admin.createTopics({ topics: [topic], partitions: 3 })),
  describe: () => administrate(async (admin) => {
    const { topics } = await admin.metadata({ topics: [topic] });
    console.log(`PartitionCount: ${topics.get(topic).partitionsCount}`);
  }),
  delete: () => administrate((admin) => admin.deleteTopics({ topics: [topic] })),
};

await works[work]();
