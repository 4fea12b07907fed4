import java.util.HashMap;
import java.util.Map;
import java.util.UUID;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.common.serialization.StringSerializer;
import org.springframework.context.support.GenericApplicationContext;
import org.springframework.kafka.config.TopicBuilder;
import org.springframework.kafka.core.DefaultKafkaProducerFactory;
import org.springframework.kafka.core.KafkaAdmin;
import org.springframework.kafka.core.KafkaTemplate;

/** Starts an application that manages its topic, and sends a record. Arguments: SERVERS TOPIC NAME=VALUE... */
public class WithSpring {
    public static void main(String[] args) throws Exception {
        Map<String, Object> connection = Map.of("bootstrap.servers", args[0]);
        var settings = new HashMap<String, String>();
        for (int index = 2; index < args.length; index++) {
            String[] pair = args[index].split("=", 2);
            settings.put(pair[0], pair[1]);
        }
        var admin = new KafkaAdmin(connection);
        admin.setModifyTopicConfigs(true);
        admin.setFatalIfBrokerNotAvailable(true);
        try (var context = new GenericApplicationContext()) {
            context.registerBean(KafkaAdmin.class, () -> admin);
            context.registerBean(NewTopic.class, () -> TopicBuilder.name(args[1]).configs(settings).build());
            context.refresh();
            var producers = new DefaultKafkaProducerFactory<>(connection, new StringSerializer(), new StringSerializer());
            String key = UUID.randomUUID().toString(); // so that compaction keeps every record
            new KafkaTemplate<>(producers).send(args[1], key, "started").get();
            producers.destroy();
        }
    }
}
