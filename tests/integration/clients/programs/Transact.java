// Transactions, done with Apache Kafka's own client. Java runs this file as it is.
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.WakeupException;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

public class Transact {
    public static void main(String[] arguments) throws Exception {
        String bootstrap = arguments[0], topic = arguments[1], output = arguments[2];
        Map<String, Object> reading = Map.of(
            "bootstrap.servers", bootstrap, "group.id", output, "auto.offset.reset", "earliest",
            "enable.auto.commit", false, "isolation.level", "read_committed", "max.poll.records", 10);
        Map<String, Object> writing = Map.of("bootstrap.servers", bootstrap, "transactional.id", output);
        var consumer = new KafkaConsumer<>(reading, new StringDeserializer(), new StringDeserializer());
        var producer = new KafkaProducer<>(writing, new StringSerializer(), new StringSerializer());
        Thread main = Thread.currentThread();
        Runtime.getRuntime().addShutdownHook(new Thread(() -> {
            consumer.wakeup();
            try {
                main.join();
            } catch (InterruptedException ended) {
            }
        }));
        producer.initTransactions();
        consumer.subscribe(List.of(topic));
        try {
            while (true) {
                var records = consumer.poll(Duration.ofMillis(100));
                for (boolean isCommit : records.isEmpty() ? new boolean[0] : new boolean[] {false, true}) {
                    producer.beginTransaction();
                    for (var record : records) {
                        producer.send(new ProducerRecord<>(output, record.value()));
                    }
                    producer.flush();
                    if (!isCommit) {
                        producer.abortTransaction();
                        continue;
                    }
                    var offsets = new HashMap<TopicPartition, OffsetAndMetadata>();
                    for (var place : records.partitions()) {
                        offsets.put(place, new OffsetAndMetadata(consumer.position(place)));
                    }
                    producer.sendOffsetsToTransaction(offsets, consumer.groupMetadata());
                    producer.commitTransaction();
                }
            }
        } catch (WakeupException ended) {
            consumer.close();
            producer.close();
        }
    }
}
