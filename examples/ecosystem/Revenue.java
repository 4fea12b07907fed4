import java.time.Duration;
import java.util.Properties;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.KTable;
import org.apache.kafka.streams.kstream.TimeWindows;

/** Joins orders with the cities of their customers, and sums each city's revenue per minute, exactly once. */
public class Revenue {
    public static void main(String[] args) {
        var settings = new Properties();
        settings.put("application.id", "revenue");
        settings.put("bootstrap.servers", args[0]);
        settings.put("state.dir", args[1]);
        settings.put("processing.guarantee", "exactly_once_v2");
        settings.put("group.protocol", "classic");
        settings.put("session.timeout.ms", 6000); // how soon a killed instance is replaced
        settings.put("default.key.serde", Serdes.StringSerde.class);
        settings.put("default.value.serde", Serdes.StringSerde.class);

        var builder = new StreamsBuilder();
        KTable<String, String> cities = builder.table("customers");
        builder.<String, String>stream("orders")
            .join(cities, (amount, city) -> city + " " + amount)
            .groupBy((customer, sale) -> sale.split(" ")[0])
            .windowedBy(TimeWindows.ofSizeAndGrace(Duration.ofMinutes(1), Duration.ofDays(1)))
            .aggregate(() -> "0", (city, sale, sum) ->
                Long.toString(Long.parseLong(sum) + Long.parseLong(sale.split(" ")[1])))
            .toStream((window, sum) -> window.key() + " " + window.window().start())
            .to("revenue");

        var streams = new KafkaStreams(builder.build(), settings);
        Runtime.getRuntime().addShutdownHook(new Thread(streams::close));
        streams.start();
    }
}
