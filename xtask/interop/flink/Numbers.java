import org.apache.flink.api.common.functions.MapFunction;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.KafkaRecordSerializationSchema;
import org.apache.flink.connector.kafka.sink.KafkaSink;
import org.apache.flink.runtime.state.FunctionInitializationContext;
import org.apache.flink.runtime.state.FunctionSnapshotContext;
import org.apache.flink.streaming.api.checkpoint.CheckpointedFunction;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;

/**
 * Writes the numbers below COUNT exactly once. Unless it is restored, the job stalls after a
 * checkpoint in the first half, before it commits that checkpoint's transaction.
 *
 * <p>usage: Numbers ADDRESS TOPIC COUNT KEY=VALUE...
 */
public class Numbers {
    public static void main(String[] arguments) throws Exception {
        Configuration config = new Configuration();
        for (int index = 3; index < arguments.length; index++) {
            String[] pair = arguments[index].split("=", 2);
            config.setString(pair[0], pair[1]);
        }
        var values = KafkaRecordSerializationSchema.<String>builder().setTopic(arguments[1]);
        var sink = KafkaSink.<String>builder()
                .setBootstrapServers(arguments[0])
                .setRecordSerializer(values.setValueSerializationSchema(new SimpleStringSchema()).build())
                .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
                .setTransactionalIdPrefix("flink")
                .setProperty("transaction.timeout.ms", "600000")
                .build();
        long count = Long.parseLong(arguments[2]);
        var environment = StreamExecutionEnvironment.createLocalEnvironment(1, config);
        environment.fromSequence(0, count - 1).map(new Stall(count / 4)).sinkTo(sink);
        environment.execute();
    }

    /** Blocks the task's only thread, which would otherwise commit when the checkpoint completes. */
    public static class Stall implements MapFunction<Long, String>, CheckpointedFunction {
        private static final long serialVersionUID = 1;
        private final long after;
        private long last;
        private boolean isRestored, stalls;

        Stall(long after) {
            this.after = after;
        }

        @Override
        public String map(Long number) throws InterruptedException {
            if (stalls) {
                System.out.println("stalled at " + number);
            }
            Thread.sleep(stalls ? Long.MAX_VALUE : 2);
            last = number;
            return number.toString();
        }

        @Override
        public void initializeState(FunctionInitializationContext context) {
            isRestored = context.isRestored();
        }

        @Override
        public void snapshotState(FunctionSnapshotContext context) {
            stalls = !isRestored && last >= after;
        }
    }
}
