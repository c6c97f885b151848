import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * Copies a topic exactly once, partition by partition. It aborts every fifth transaction. It exits
 * on any error, and resumes when started again.
 *
 * <p>usage: Copier ADDRESS INPUT OUTPUT ID
 */
public class Copier {
    public static void main(String[] arguments) throws InterruptedException {
        String address = arguments[0], input = arguments[1], output = arguments[2], id = arguments[3];
        Map<String, Object> producerConfig = Map.of(
                "bootstrap.servers", address, "transactional.id", id, "transaction.timeout.ms", 30_000);
        Map<String, Object> consumerConfig = Map.of(
                "bootstrap.servers", address, "group.id", output, "group.instance.id", id,
                "enable.auto.commit", false, "auto.offset.reset", "earliest", "isolation.level", "read_committed",
                "session.timeout.ms", 10_000, "max.poll.records", 100);
        var producer = new KafkaProducer<>(producerConfig, new ByteArraySerializer(), new ByteArraySerializer());
        producer.initTransactions();
        var consumer = new KafkaConsumer<>(consumerConfig, new ByteArrayDeserializer(), new ByteArrayDeserializer());
        consumer.subscribe(List.of(input));
        for (int number = 1; ; number++) {
            ConsumerRecords<byte[], byte[]> records;
            do {
                records = consumer.poll(Duration.ofMillis(100));
            } while (records.isEmpty());
            producer.beginTransaction();
            records.forEach(it -> producer.send(new ProducerRecord<>(output, it.partition(), it.key(), it.value())));
            producer.sendOffsetsToTransaction(records.nextOffsets(), consumer.groupMetadata());
            producer.flush();
            Thread.sleep(20);
            if (number % 5 != 0) {
                producer.commitTransaction();
                continue;
            }
            producer.abortTransaction();
            for (var partition : records.partitions()) {
                consumer.seek(partition, records.records(partition).get(0).offset());
            }
        }
    }
}
