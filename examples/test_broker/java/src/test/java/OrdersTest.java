import static org.junit.jupiter.api.Assertions.assertEquals;

import com.fasterxml.jackson.databind.ObjectMapper;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;

class OrdersTest {
    static Process broker;
    static String servers;

    @BeforeAll
    static void startBroker() throws Exception {
        broker = new ProcessBuilder("kafkalite", "serve", ":memory:", "--port", "0")
            .redirectError(ProcessBuilder.Redirect.INHERIT).start();
        servers = new ObjectMapper().readTree(broker.inputReader().readLine()).get("bootstrap").asText();
    }

    @AfterAll
    static void stopBroker() throws Exception {
        broker.toHandle().destroy();
        broker.waitFor();
    }

    @Test
    void anOrderArrives() throws Exception {
        Map<String, Object> writing = Map.of("bootstrap.servers", servers);
        try (var producer = new KafkaProducer<>(writing, new StringSerializer(), new StringSerializer())) {
            producer.send(new ProducerRecord<>("orders", "alice", "tea")).get();
        }
        Map<String, Object> reading =
            Map.of("bootstrap.servers", servers, "group.id", "billing", "auto.offset.reset", "earliest");
        try (var consumer = new KafkaConsumer<>(reading, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of("orders"));
            assertEquals("tea", consumer.poll(Duration.ofSeconds(60)).iterator().next().value());
        }
    }
}
