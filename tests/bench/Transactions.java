import java.util.Map;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * Commits transactions of one record for transactions.py: {@code Transactions.java BOOTSTRAP TOPIC BYTES SECONDS...}.
 * Prints the transactions a second of each run.
 */
public final class Transactions {
    public static void main(String[] args) {
        Map<String, Object> settings = Map.of("bootstrap.servers", args[0], "transactional.id", "java", "linger.ms", 0);
        try (var producer = new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer())) {
            producer.initTransactions();
            byte[] value = new byte[Integer.parseInt(args[2])];
            for (int run = 3; run < args.length; run++) {
                long began = System.nanoTime(), count = 0;
                while (System.nanoTime() - began < Double.parseDouble(args[run]) * 1e9) {
                    producer.beginTransaction();
                    producer.send(new ProducerRecord<>(args[1], value));
                    producer.commitTransaction();
                    count++;
                }
                System.out.println("rate " + count * 1e9 / (System.nanoTime() - began));
            }
        }
    }
}
