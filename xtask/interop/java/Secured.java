import java.io.FileReader;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Properties;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * For each properties file, produces to a topic with the file's name and consumes the records in a
 * group. The property `test.pause.ms` spaces the records, so that sessions expire in between.
 */
public class Secured {
    public static void main(String[] files) throws Exception {
        for (String file : files) {
            Properties properties = new Properties();
            try (FileReader reader = new FileReader(file)) {
                properties.load(reader);
            }
            roundTrip(Path.of(file).getFileName().toString(), properties);
        }
    }

    static void roundTrip(String topic, Properties properties) throws Exception {
        List<String> sent = List.of("one", "two", "x".repeat(500_000));
        long pause = Long.parseLong(properties.getProperty("test.pause.ms", "0"));
        try (var producer = new KafkaProducer<>(properties, new StringSerializer(), new StringSerializer())) {
            for (String value : sent) {
                producer.send(new ProducerRecord<>(topic, value)).get();
                Thread.sleep(pause);
            }
            double renewals = producer.metrics().entrySet().stream()
                    .filter(metric -> metric.getKey().name().equals("successful-reauthentication-total"))
                    .mapToDouble(metric -> (Double) metric.getValue().metricValue())
                    .sum();
            if (pause > 0 && renewals == 0) {
                throw new AssertionError(topic + ": the producer did not re-authenticate");
            }
        }
        properties.put("group.id", topic);
        properties.put("auto.offset.reset", "earliest");
        properties.put("fetch.max.wait.ms", "20");
        List<String> received = new ArrayList<>();
        try (var consumer = new KafkaConsumer<>(properties, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(topic));
            for (int poll = 0; poll < 300 && received.size() < sent.size(); poll++) {
                consumer.poll(Duration.ofMillis(200)).forEach(record -> received.add(record.value()));
            }
            consumer.commitSync();
        }
        if (!received.equals(sent)) {
            throw new AssertionError(topic + ": received " + received.size() + " records that differ");
        }
    }
}
