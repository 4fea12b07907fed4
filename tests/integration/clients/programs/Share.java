// A worker of a share group, with Apache Kafka's own client. Java runs this file as it is; `share.py` has the rules.
import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.errors.WakeupException;
import org.apache.kafka.common.serialization.StringDeserializer;

public class Share {
    public static void main(String[] arguments) throws Exception {
        String bootstrap = arguments[0], topic = arguments[1], group = arguments[2], mode = arguments[3];
        Map<String, Object> settings = Map.of(
            "bootstrap.servers", bootstrap, "group.id", group, "share.acknowledgement.mode", mode);
        var consumer = new KafkaShareConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
        Thread main = Thread.currentThread();
        Runtime.getRuntime().addShutdownHook(new Thread(() -> {
            consumer.wakeup();
            try {
                main.join();
            } catch (InterruptedException ended) {
            }
        }));
        consumer.subscribe(List.of(topic));
        try {
            while (true) {
                for (var record : consumer.poll(Duration.ofMillis(100))) {
                    System.out.println(record.deliveryCount().get() + " " + record.value());
                    if (isFirst(record, "hold")) {
                        Thread.sleep(Long.MAX_VALUE);
                    }
                    if (mode.equals("explicit")) {
                        consumer.acknowledge(record, typeFor(record));
                    }
                }
                for (var outcome : consumer.commitSync().entrySet()) {
                    outcome.getValue().ifPresent(error -> System.out.println("error " + error));
                }
            }
        } catch (WakeupException ended) {
            consumer.close();
        }
    }

    static AcknowledgeType typeFor(ConsumerRecord<String, String> record) {
        if (isFirst(record, "release")) {
            return AcknowledgeType.RELEASE;
        }
        return record.value().startsWith("reject") ? AcknowledgeType.REJECT : AcknowledgeType.ACCEPT;
    }

    static boolean isFirst(ConsumerRecord<String, String> record, String prefix) {
        return record.deliveryCount().get() == 1 && record.value().startsWith(prefix);
    }
}
