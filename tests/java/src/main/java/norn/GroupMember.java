package norn;

import java.time.Duration;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;

/**
 * {@code BOOTSTRAP GROUP SUBSCRIPTION}: a member with the consumer protocol, until its standard input ends. A subscription that begins
 * with ^ is a pattern. Prints "read value", and "assigned" or "revoked" with the monotonic time, the topic and the partition.
 */
public final class GroupMember implements ConsumerRebalanceListener {
    public static void main(String[] args) {
        Map<String, Object> config = Map.of("bootstrap.servers", args[0], "group.id", args[1], "group.protocol", "consumer",
            "auto.offset.reset", "earliest", "auto.commit.interval.ms", 200, "fetch.max.wait.ms", 100, "enable.metrics.push", false,
            "metric.reporters", "");
        var ended = CompletableFuture.runAsync(GroupMember::readInput);
        try (var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            if (args[2].startsWith("^")) consumer.subscribe(new SubscriptionPattern(args[2]), new GroupMember());
            else consumer.subscribe(List.of(args[2]), new GroupMember());
            while (!ended.isDone())
                for (var record : consumer.poll(Duration.ofMillis(100))) System.out.println("read " + record.value());
        }
    }

    private static void readInput() {
        try {
            System.in.readAllBytes();
        } catch (java.io.IOException error) {
            throw new java.io.UncheckedIOException(error);
        }
    }

    @Override
    public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
        print("assigned", partitions);
    }

    @Override
    public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
        print("revoked", partitions);
    }

    private static void print(String change, Collection<TopicPartition> partitions) {
        for (var it : partitions) System.out.println(change + " " + System.nanoTime() + " " + it.topic() + " " + it.partition());
    }
}
