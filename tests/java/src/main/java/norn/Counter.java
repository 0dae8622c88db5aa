package norn;

import java.util.Properties;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.*;
import org.apache.kafka.streams.errors.StreamsUncaughtExceptionHandler.StreamThreadExceptionResponse;
import org.apache.kafka.streams.kstream.*;

/**
 * A stateful Kafka Streams application with exactly_once_v2: {@code Counter BOOTSTRAP INPUT OUTPUT INSTANCE STATE_DIR}.
 *
 * <p>The input's values are numbers. They are grouped by their remainder of 7 through a repartition topic, and counted in a
 * store with a changelog. Each number gives one record of the output: its key is the remainder, its value "count number".
 * The application runs until it is killed or its standard input ends, and exits with 1 after a fatal error.
 */
public final class Counter {
    public static void main(String[] args) throws Exception {
        StreamsBuilder builder = new StreamsBuilder();
        builder.<String, String>stream(args[1])
            .groupBy((key, number) -> String.valueOf(Long.parseLong(number) % 7))
            .aggregate(() -> "0", (key, number, last) -> (Long.parseLong(last.split(" ")[0]) + 1) + " " + number)
            .toStream()
            .to(args[2]);
        KafkaStreams streams = new KafkaStreams(builder.build(), settings(args[0], args[3], args[4]));
        streams.setUncaughtExceptionHandler(error -> {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
            return StreamThreadExceptionResponse.SHUTDOWN_CLIENT;
        });
        streams.start();
        System.in.readAllBytes();
        Runtime.getRuntime().halt(0);
    }

    static Properties settings(String bootstrap, String instance, String stateDir) {
        Properties settings = new Properties();
        settings.put("bootstrap.servers", bootstrap);
        settings.put("application.id", "counter");
        settings.put("processing.guarantee", "exactly_once_v2");
        settings.put("state.dir", stateDir);
        settings.put("replication.factor", 3);
        settings.put("default.key.serde", Serdes.StringSerde.class);
        settings.put("default.value.serde", Serdes.StringSerde.class);
        // Without a cache, each update of the store reaches the output.
        settings.put("statestore.cache.max.bytes", 0);
        // A restarted instance gets its tasks back without waiting for the end of its session.
        settings.put("main.consumer.group.instance.id", instance);
        settings.put("main.consumer.heartbeat.interval.ms", 300);
        settings.put("reconnect.backoff.max.ms", 200);
        settings.put("retry.backoff.max.ms", 200);
        // The changelog is compacted and the repartition topic is purged while the test runs.
        settings.put("topic.segment.ms", 2000);
        settings.put("topic.min.cleanable.dirty.ratio", 0.01);
        settings.put("repartition.purge.interval.ms", 2000);
        return settings;
    }
}
