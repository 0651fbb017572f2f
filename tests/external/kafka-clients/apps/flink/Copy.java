import java.nio.file.Files;
import java.nio.file.Path;
import java.util.stream.Stream;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.functions.MapFunction;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.api.common.state.CheckpointListener;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.KafkaRecordSerializationSchema;
import org.apache.flink.connector.kafka.sink.KafkaSink;
import org.apache.flink.connector.kafka.sink.TransactionNamingStrategy;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.runtime.state.FunctionInitializationContext;
import org.apache.flink.runtime.state.FunctionSnapshotContext;
import org.apache.flink.streaming.api.checkpoint.CheckpointedFunction;
import org.apache.flink.streaming.api.datastream.DataStream;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;

/**
 * Copies "numbers" exactly once to a topic for each way in which Flink names its transactions:
 * Copy BROKERS CHECKPOINTS_FOLDER [CHECKPOINT]. Without a checkpoint the process dies between a checkpoint and its
 * commit. From a checkpoint, its task fails once after a commit.
 */
public class Copy {
    static final int STATUS_OF_DEATH = 3, RECORDS_BEFORE_FAULT = 100;
    static volatile boolean hasFailed;

    public static void main(String[] arguments) throws Exception {
        String brokers = arguments[0], checkpoints = arguments[1];
        boolean isFirst = arguments.length == 2;
        Configuration settings = new Configuration();
        settings.setString("execution.checkpointing.interval", "2s");
        settings.setString("execution.checkpointing.dir", "file://" + checkpoints);
        settings.setString("restart-strategy.type", "fixed-delay");
        settings.setString("restart-strategy.fixed-delay.attempts", "1");
        settings.setString("pekko.ask.timeout", "120s");
        if (!isFirst) {
            settings.setString("execution.state-recovery.path", "file://" + arguments[2]);
        }
        StreamExecutionEnvironment job = StreamExecutionEnvironment.createLocalEnvironment(1, settings);
        KafkaSource<String> source = KafkaSource.<String>builder()
                .setBootstrapServers(brokers)
                .setTopics("numbers")
                .setGroupId("copy")
                .setValueOnlyDeserializer(new SimpleStringSchema())
                .build();
        DataStream<String> numbers = job.fromSource(source, WatermarkStrategy.noWatermarks(), "numbers")
                .map(new Fault(checkpoints, isFirst));
        for (TransactionNamingStrategy naming : TransactionNamingStrategy.values()) {
            String topic = naming.name().toLowerCase();
            numbers.sinkTo(KafkaSink.<String>builder()
                    .setBootstrapServers(brokers)
                    .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
                    .setTransactionalIdPrefix(topic)
                    .setTransactionNamingStrategy(naming)
                    .setRecordSerializer(KafkaRecordSerializationSchema.builder()
                            .setTopic(topic)
                            .setValueSerializationSchema(new SimpleStringSchema())
                            .build())
                    .build());
        }
        job.execute();
    }

    /** Runs on the thread of the sinks, so they commit nothing while it waits. */
    static class Fault implements MapFunction<String, String>, CheckpointedFunction, CheckpointListener {
        private final String checkpoints;
        private final boolean dies;
        private long records, recordsAtCommit, uncommitted;

        Fault(String checkpoints, boolean dies) {
            this.checkpoints = checkpoints;
            this.dies = dies;
        }

        @Override
        public String map(String number) throws Exception {
            if (hasFailed) {
                return number;
            }
            records++;
            Thread.sleep(20);
            if (dies && uncommitted > 0) {
                while (!isStored(uncommitted)) {
                    Thread.sleep(50);
                }
                Runtime.getRuntime().halt(STATUS_OF_DEATH);
            }
            if (!dies && recordsAtCommit > 0 && records > recordsAtCommit + 20) {
                hasFailed = true;
                throw new IllegalStateException("the planned failure");
            }
            return number;
        }

        private boolean isStored(long checkpoint) throws Exception {
            try (Stream<Path> jobs = Files.list(Path.of(checkpoints))) {
                return jobs.anyMatch(job -> Files.exists(job.resolve("chk-" + checkpoint + "/_metadata")));
            }
        }

        @Override
        public void initializeState(FunctionInitializationContext context) {}

        @Override
        public void snapshotState(FunctionSnapshotContext context) {
            uncommitted = records >= RECORDS_BEFORE_FAULT ? context.getCheckpointId() : 0;
        }

        @Override
        public void notifyCheckpointComplete(long checkpoint) {
            recordsAtCommit = uncommitted > 0 && recordsAtCommit == 0 ? records : recordsAtCommit;
            uncommitted = 0;
        }
    }
}
