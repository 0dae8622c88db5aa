import java.util.Collection;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;

/** Turns each order into one invoice, in a transaction. The mistake: after an error it tries again without aborting. */
class Invoices {
    /** Without a listener, a KIP-848 consumer drops lost partitions on another thread, and a concurrent poll or seek throws. */
    static class RebalanceInPoll implements ConsumerRebalanceListener {
        @Override
        public void onPartitionsRevoked(Collection<TopicPartition> partitions) {}

        @Override
        public void onPartitionsAssigned(Collection<TopicPartition> partitions) {}
    }

    static void run(Scenario scenario) throws Exception {
        scenario.writeInput();
        var output = scenario.name() + "-out";
        var invoiced = new HashSet<Integer>();
        try (var producer = scenario.producer(Map.of("transactional.id", scenario.name())); var consumer = scenario.consumer()) {
            producer.initTransactions();
            consumer.subscribe(List.of(scenario.name()), new RebalanceInPoll());
            while (invoiced.size() < Scenario.RECORDS) {
                var orders = scenario.poll(consumer);
                if (orders.isEmpty()) {
                    continue;
                }
                var membership = consumer.groupMetadata();
                producer.beginTransaction();
                try {
                    for (var order : orders) {
                        var result = producer.send(Scenario.recordOf(output, order.value()));
                        Scenario.work();
                        // If a record failed while offsets were queued, the client would commit them with its next transaction.
                        result.get();
                    }
                    producer.sendOffsetsToTransaction(orders.nextOffsets(), membership);
                    producer.commitTransaction();
                    orders.forEach(order -> invoiced.add(order.value()));
                } catch (KafkaException | ExecutionException error) {
                    System.out.println(scenario.name() + ": will try again: " + error);
                    if (!scenario.hasMistake()) {
                        producer.abortTransaction();
                    }
                    for (var partition : orders.partitions()) {
                        consumer.seek(partition, orders.records(partition).get(0).offset());
                    }
                }
            }
        }

        Scenario.checkExactlyOnce(scenario.readAll(output));
    }
}
