import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * Fills a topic for share.py, and has share groups read it: {@code ShareConsumers.java BOOTSTRAP TOPIC RECORDS BYTES MEMBERS...}.
 * Each run has a new group with so many members, and prints its records a second. Members have the client's default settings.
 */
public final class ShareConsumers {
    public static void main(String[] args) throws Exception {
        long records = Long.parseLong(args[2]);
        fill(args[0], args[1], records, new byte[Integer.parseInt(args[3])]);
        try (Admin admin = Admin.create(Map.of("bootstrap.servers", args[0]))) {
            for (int run = 4; run < args.length; run++) {
                var group = new ConfigResource(ConfigResource.Type.GROUP, args[1] + "-" + run);
                var earliest = new AlterConfigOp(new ConfigEntry("share.auto.offset.reset", "earliest"), AlterConfigOp.OpType.SET);
                admin.incrementalAlterConfigs(Map.of(group, List.of(earliest))).all().get();
                System.out.println("rate " + drain(args[0], group.name(), args[1], records, Integer.parseInt(args[run])));
            }
        }
    }

    static void fill(String bootstrap, String topic, long records, byte[] value) {
        Map<String, Object> settings = Map.of("bootstrap.servers", bootstrap, "linger.ms", 100);
        try (var producer = new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer())) {
            int partitions = producer.partitionsFor(topic).size();
            for (long number = 0; number < records; number++) {
                producer.send(new ProducerRecord<>(topic, (int) (number % partitions), null, value));
            }
        }
    }

    /** The time runs from the tenth to the ninth tenth of the records, so that neither joins nor the last long polls count. */
    static double drain(String bootstrap, String group, String topic, long records, int members) throws InterruptedException {
        AtomicLong count = new AtomicLong(), began = new AtomicLong(), ended = new AtomicLong();
        long from = records / 10, to = records - from;
        Runnable member = () -> {
            Map<String, Object> settings = Map.of("bootstrap.servers", bootstrap, "group.id", group);
            try (var consumer = new KafkaShareConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
                consumer.subscribe(List.of(topic));
                while (count.get() < to) {
                    long total = count.addAndGet(consumer.poll(Duration.ofMillis(100)).count());
                    if (total >= from) began.compareAndSet(0, System.nanoTime());
                    if (total >= to) ended.compareAndSet(0, System.nanoTime());
                }
            }
        };
        List<Thread> threads = new ArrayList<>();
        for (int number = 0; number < members; number++) threads.add(new Thread(member));
        threads.forEach(Thread::start);
        for (Thread thread : threads) thread.join();
        if (ended.get() == 0) throw new IllegalStateException("the members have failed");
        return (to - from) * 1e9 / (ended.get() - began.get());
    }
}
