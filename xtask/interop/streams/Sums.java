import java.util.Properties;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.Materialized;

/**
 * Sums the numbers of each key in a state store. The value "delete" removes the key.
 *
 * <p>usage: Sums INPUT OUTPUT KEY=VALUE...
 */
public class Sums {
    public static void main(String[] arguments) {
        Properties config = new Properties();
        config.put("default.key.serde", Serdes.StringSerde.class);
        config.put("default.value.serde", Serdes.StringSerde.class);
        for (int index = 2; index < arguments.length; index++) {
            String[] pair = arguments[index].split("=", 2);
            config.put(pair[0], pair[1]);
        }
        StreamsBuilder builder = new StreamsBuilder();
        builder.<String, String>stream(arguments[0])
                .groupByKey()
                .aggregate(() -> "0", Sums::add, Materialized.as("sums"))
                .toStream()
                .to(arguments[1]);
        KafkaStreams streams = new KafkaStreams(builder.build(), config);
        Runtime.getRuntime().addShutdownHook(new Thread(streams::close));
        streams.start();
    }

    private static String add(String key, String value, String sum) {
        return value.equals("delete") ? null : Long.toString(Long.parseLong(sum) + Long.parseLong(value));
    }
}
