import java.time.Instant;
import java.util.ArrayList;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import org.apache.kafka.clients.consumer.Consumer;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;

/** Sends a mail for each record, in batches. The mistake: it commits before the work, so a revoked batch is never sent. */
class Mailer implements ConsumerRebalanceListener {
    private static final int BATCH = 20;
    /** An incomplete batch waits this long for its next record. */
    private static final int LINGER_MS = 1500;

    private final List<ConsumerRecord<Integer, Integer>> outbox = new ArrayList<>();
    private final Map<TopicPartition, OffsetAndMetadata> uncommitted = new HashMap<>();
    private final List<Integer> sent = new ArrayList<>();
    private Instant sendAt = Instant.MAX;

    static void run(Scenario scenario) throws Exception {
        scenario.writeInput();
        var mailer = new Mailer();
        try (var consumer = scenario.consumer()) {
            mailer.consume(consumer, scenario);
        }

        Scenario.checkAtLeastOnce(mailer.sent);
    }

    private void consume(Consumer<Integer, Integer> consumer, Scenario scenario) throws InterruptedException {
        consumer.subscribe(List.of(scenario.name()), this);
        while (true) {
            var records = scenario.poll(consumer);
            for (var record : records) {
                if (scenario.hasMistake()) {
                    storeOffset(record);
                }
                Scenario.work();
                outbox.add(record);
                sendAt = Instant.now().plusMillis(LINGER_MS);
            }
            if (outbox.size() >= BATCH || Instant.now().isAfter(sendAt)) {
                sendOutbox();
            }
            try {
                if (!uncommitted.isEmpty()) {
                    consumer.commitSync(Map.copyOf(uncommitted));
                    uncommitted.clear();
                }
                if (records.isEmpty() && outbox.isEmpty() && !consumer.assignment().isEmpty() && !hasLag(consumer, scenario.name())) {
                    return;
                }
            } catch (KafkaException error) {
                System.out.println(scenario.name() + ": will try again after the next poll: " + error);
            }
        }
    }

    private void sendOutbox() {
        for (var record : outbox) {
            sent.add(record.value());
            storeOffset(record);
        }
        outbox.clear();
    }

    private void storeOffset(ConsumerRecord<?, ?> record) {
        uncommitted.put(new TopicPartition(record.topic(), record.partition()), new OffsetAndMetadata(record.offset() + 1));
    }

    private static boolean hasLag(Consumer<?, ?> consumer, String topic) {
        var committed = consumer.committed(Set.copyOf(Scenario.partitionsOf(topic))).values();
        return committed.stream().filter(Objects::nonNull).mapToLong(OffsetAndMetadata::offset).sum() < Scenario.RECORDS;
    }

    /** Leaves the unsent mails to the next owner of their partitions. */
    @Override
    public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
        for (var revoked : partitions) {
            outbox.removeIf(record -> record.partition() == revoked.partition());
            uncommitted.remove(revoked);
        }
    }

    @Override
    public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
        // The client starts at the committed offsets.
    }
}
