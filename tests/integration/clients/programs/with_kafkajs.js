// The works of a client, done with kafkajs.
const { readFileSync } = require("node:fs");
const { CompressionTypes, Kafka, logLevel } = require("kafkajs");

const [work, bootstrap, topic, argument] = process.argv.slice(2);
const kafka = new Kafka({ brokers: [bootstrap], logLevel: logLevel.ERROR });

async function administrate(act) {
  const admin = kafka.admin();
  await admin.connect();
  await act(admin);
  await admin.disconnect();
}

const works = {
  async produce() {
    const producer = kafka.producer();
    await producer.connect();
    const messages = readFileSync(0, "utf8").trimEnd().split("\n").map((value) => ({ value }));
    await producer.send({ topic, messages, compression: CompressionTypes[argument.toUpperCase()] });
    await producer.disconnect();
  },
  async consume() {
    const consumer = kafka.consumer({ groupId: argument });
    process.on("SIGTERM", () => consumer.disconnect());
    await consumer.connect();
    await consumer.subscribe({ topics: topic.split("|"), fromBeginning: true });
    await consumer.run({ eachMessage: async ({ message }) => console.log(message.value.toString()) });
  },
  async transact() {
    const consumer = kafka.consumer({ groupId: argument });
    const producer = kafka.producer({ transactionalId: argument, idempotent: true, maxInFlightRequests: 1 });
    process.on("SIGTERM", () => consumer.disconnect().then(() => producer.disconnect()));
    await producer.connect();
    await consumer.connect();
    await consumer.subscribe({ topic, fromBeginning: true });
    await consumer.run({
      autoCommit: false,
      eachBatch: async ({ batch }) => {
        const messages = batch.messages.map(({ value }) => ({ value }));
        for (const isCommit of [false, true]) {
          const transaction = await producer.transaction();
          await transaction.send({ topic: argument, messages });
          if (!isCommit) {
            await transaction.abort();
            continue;
          }
          const partitions = [{ partition: batch.partition, offset: String(Number(batch.lastOffset()) + 1) }];
          await transaction.sendOffsets({ consumerGroupId: argument, topics: [{ topic: batch.topic, partitions }] });
          await transaction.commit();
        }
      },
    });
  },
  create: () => administrate((admin) => admin.createTopics({ topics: [{ topic, numPartitions: 3 }] })),
  describe: () => administrate(async (admin) => {
    const { topics } = await admin.fetchTopicMetadata({ topics: [topic] });
    console.log(`PartitionCount: ${topics[0].partitions.length}`);
  }),
  delete: () => administrate((admin) => admin.deleteTopics({ topics: [topic] })),
};

works[work]();
