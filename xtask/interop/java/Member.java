import java.time.Duration;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.clients.consumer.SubscriptionPattern;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;

/**
 * A Java member of a group. python/member.py describes its output. A topic that starts with ^ is a regular expression.
 *
 * <p>usage: Member classic|consumer|share ADDRESS GROUP TOPIC
 */
public class Member {
    private static volatile boolean isStopping;

    public static void main(String[] arguments) {
        Thread main = Thread.currentThread();
        Runtime.getRuntime().addShutdownHook(new Thread(() -> {
            isStopping = true;
            try {
                main.join(30_000);
            } catch (InterruptedException error) {
                Thread.currentThread().interrupt();
            }
        }));
        Map<String, Object> config = new HashMap<>(Map.of("bootstrap.servers", arguments[1], "group.id", arguments[2]));
        if (arguments[0].equals("share")) {
            share(config, arguments[3]);
        } else {
            consume(config, arguments[0], arguments[3]);
        }
    }

    private static void consume(Map<String, Object> config, String protocol, String topic) {
        config.putAll(Map.of("group.protocol", protocol, "auto.offset.reset", "earliest", "auto.commit.interval.ms", 200));
        if (protocol.equals("classic")) {
            config.putAll(Map.of("session.timeout.ms", 6000, "heartbeat.interval.ms", 300));
        }
        ConsumerRebalanceListener listener = new ConsumerRebalanceListener() {
            @Override
            public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
                report("assigned", partitions);
            }

            @Override
            public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
                report("revoked", partitions);
            }

            @Override
            public void onPartitionsLost(Collection<TopicPartition> partitions) {
                report("lost", partitions);
            }
        };
        try (var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            if (topic.startsWith("^")) {
                consumer.subscribe(new SubscriptionPattern(topic), listener);
            } else {
                consumer.subscribe(List.of(topic), listener);
            }
            while (!isStopping) {
                consumer.poll(Duration.ofMillis(100)).forEach(it -> System.out.println("record " + it.value() + " 0"));
            }
        }
    }

    private static void report(String event, Collection<TopicPartition> partitions) {
        partitions.forEach(it -> System.out.println(event + " " + it.partition()));
    }

    private static void share(Map<String, Object> config, String topic) {
        config.put("share.acknowledgement.mode", "explicit");
        try (var consumer = new KafkaShareConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(topic));
            while (!isStopping) {
                for (var it : consumer.poll(Duration.ofMillis(100))) {
                    int count = it.deliveryCount().orElseThrow();
                    System.out.println("record " + it.value() + " " + count);
                    if (it.value().startsWith("poison") || it.value().startsWith("release") && count == 1) {
                        consumer.acknowledge(it, AcknowledgeType.RELEASE);
                    } else {
                        consumer.acknowledge(it, it.value().startsWith("reject") ? AcknowledgeType.REJECT : AcknowledgeType.ACCEPT);
                    }
                }
                consumer.commitSync();
            }
        }
    }
}
