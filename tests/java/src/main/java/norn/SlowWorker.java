package norn;

import java.time.Duration;
import java.time.Instant;
import java.util.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.common.serialization.StringDeserializer;

/**
 * A share consumer with a limit of two records, which renews its first ones until their first lock has passed. The arguments are
 * {@code BOOTSTRAP NAME COUNT}, where the name is that of the topic and the group. It prints the accepted records of each poll as
 * {@code VALUE:DELIVERIES}, and ends when it has accepted that count.
 */
public final class SlowWorker {
    public static void main(String[] args) throws Exception {
        Map<String, Object> config = Map.of(
            "bootstrap.servers", args[0], "group.id", args[1], "share.acknowledgement.mode", "explicit",
            "share.acquire.mode", "record_limit", "max.poll.records", 2, "fetch.max.wait.ms", 50);
        try (var consumer = new KafkaShareConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(args[1]));
            Instant busyUntil = null;
            for (int left = Integer.parseInt(args[2]), polls = 0; left > 0; polls++) {
                var records = consumer.poll(Duration.ofMillis(100));
                if (records.isEmpty()) continue;
                int lockMs = consumer.acquisitionLockTimeoutMs().orElseThrow();
                if (busyUntil == null) busyUntil = Instant.now().plusMillis(lockMs + 500);
                if (Instant.now().isBefore(busyUntil)) {
                    records.forEach(record -> consumer.acknowledge(record, AcknowledgeType.RENEW));
                    Thread.sleep(100);
                    // The next poll sends these renewals with a ShareFetch, and a commit sends the others with a ShareAcknowledge.
                    if (polls % 2 == 0) continue;
                } else {
                    for (var record : records) {
                        consumer.acknowledge(record, AcknowledgeType.ACCEPT);
                        System.out.print(record.value() + ":" + record.deliveryCount().orElseThrow() + " ");
                        left--;
                    }
                    System.out.println();
                }
                for (var error : consumer.commitSync().values()) {
                    if (error.isPresent()) throw error.get();
                }
            }
        }
    }
}
