package norn;

import java.time.Duration;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;

/**
 * {@code BOOTSTRAP TOPIC:MODE:RESET...}: runs a consumer of partition 0 for each argument, until the input ends. MODE is "assign", or the
 * protocol of a group with the same name. Each line has the argument, and then a value, "joined" or "truncated-at-OFFSET".
 */
public final class Failover {
    public static void main(String[] args) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            System.exit(1);
        });
        for (String name : List.of(args).subList(1, args.length))
            new Thread(() -> consume(args[0], name)).start();
        System.in.readAllBytes();
        System.exit(0);
    }

    private static void consume(String bootstrap, String name) {
        String[] words = name.split(":");
        var partition = new TopicPartition(words[0], 0);
        String mode = words[1];
        boolean isMember = !mode.equals("assign");
        var config = new HashMap<String, Object>(Map.of("bootstrap.servers", bootstrap, "auto.offset.reset", words[2]));
        if (isMember)
            config.putAll(Map.of("group.id", mode, "group.protocol", mode, "auto.commit.interval.ms", 200));

        var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer());
        if (isMember) {
            consumer.subscribe(List.of(partition.topic()), reportingJoins(name));
        } else {
            consumer.assign(List.of(partition));
            consumer.seek(partition, 0);
        }
        while (true) {
            try {
                for (var record : consumer.poll(Duration.ofMillis(200)))
                    System.out.println(name + " " + record.value());
            } catch (LogTruncationException truncation) {
                var end = truncation.divergentOffsets().get(partition);
                if (end == null) throw truncation;
                System.out.println(name + " truncated-at-" + end.offset());
                consumer.seek(partition, end);
            }
        }
    }

    private static ConsumerRebalanceListener reportingJoins(String name) {
        return new ConsumerRebalanceListener() {
            public void onPartitionsRevoked(Collection<TopicPartition> partitions) {}

            public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
                if (!partitions.isEmpty()) System.out.println(name + " joined");
            }
        };
    }
}
