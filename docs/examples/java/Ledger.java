import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.List;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.common.TopicPartition;

/**
 * Books each record once, by storing batches together with their offsets, as in one database transaction.
 * The mistake: it ignores revoked partitions. Their records stay in the batch, and are read again from the stored offsets.
 */
class Ledger {
    private static final int BATCH = 20;

    static void run(Scenario scenario) throws Exception {
        var batch = new ArrayList<ConsumerRecord<Integer, Integer>>();
        var booked = new ArrayList<Integer>();
        var storedOffsets = new long[Scenario.PARTITIONS];

        scenario.writeInput();
        try (var consumer = scenario.consumer()) {
            consumer.subscribe(List.of(scenario.name()), new ConsumerRebalanceListener() {
                @Override
                public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
                    partitions.forEach(assigned -> consumer.seek(assigned, storedOffsets[assigned.partition()]));
                }

                @Override
                public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
                    if (!scenario.hasMistake()) {
                        batch.removeIf(record -> partitions.contains(new TopicPartition(record.topic(), record.partition())));
                    }
                }
            });
            while (Arrays.stream(storedOffsets).sum() < Scenario.RECORDS) {
                for (var record : scenario.poll(consumer)) {
                    Scenario.work();
                    batch.add(record);
                }
                if (batch.size() >= Math.min(BATCH, Scenario.RECORDS - booked.size())) {
                    for (var entry : batch) {
                        booked.add(entry.value());
                        storedOffsets[entry.partition()] = entry.offset() + 1;
                    }
                    batch.clear();
                }
            }
        }

        Scenario.checkExactlyOnce(booked);
    }
}
