import java.util.concurrent.locks.LockSupport;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.functions.MapFunction;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.KafkaRecordSerializationSchema;
import org.apache.flink.connector.kafka.sink.KafkaSink;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;

/** Copies a topic exactly once until it is killed, with the connector's defaults. Arguments: SERVERS INPUT OUTPUT. */
public class WithFlink {
    /** Keeps transactions open most of the time. */
    public static class Slow implements MapFunction<String, String> {
        public String map(String value) {
            LockSupport.parkNanos(2_000_000);
            return value;
        }
    }

    public static void main(String[] args) throws Exception {
        String servers = args[0], input = args[1], output = args[2];
        var loopback = new Configuration();
        for (String name : new String[] {"rest.bind-address", "jobmanager.bind-host", "taskmanager.bind-host"}) {
            loopback.setString(name, "127.0.0.1");
        }
        var source = KafkaSource.<String>builder()
            .setBootstrapServers(servers)
            .setTopics(input)
            .setGroupId(output)
            .setValueOnlyDeserializer(new SimpleStringSchema())
            .build();
        var serializer = KafkaRecordSerializationSchema.<String>builder()
            .setTopic(output)
            .setValueSerializationSchema(new SimpleStringSchema())
            .build();
        var sink = KafkaSink.<String>builder()
            .setBootstrapServers(servers)
            .setRecordSerializer(serializer)
            .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
            .setTransactionalIdPrefix(output)
            .build();
        var environment = StreamExecutionEnvironment.createLocalEnvironment(2, loopback);
        environment.enableCheckpointing(1000);
        environment.fromSource(source, WatermarkStrategy.noWatermarks(), input).map(new Slow()).sinkTo(sink);
        environment.execute();
    }
}
