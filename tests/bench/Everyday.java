// Everyday traffic with Java's clients and their defaults: keyed records of 300 B, lz4, idempotence, 100 partitions, three replicas.
// everyday.py runs it with the arguments BOOTSTRAP BROKER_PID... Each line of its input, "flood" or "steady", starts a run, which prints
// its figures as one line of JSON. A steady run has a consumer too. The line {} says that the first run can start.
import java.nio.ByteBuffer;
import java.nio.file.*;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.*;

public class Everyday {
    static final int PARTITIONS = Integer.getInteger("partitions", 100), SIZE = 300, RATE = Integer.getInteger("rate", 1000);
    static final int SECONDS = Integer.getInteger("seconds", 6);
    static final Random random = new Random(1);
    static final AtomicLong failed = new AtomicLong();
    static List<String> pids;

    /** Processor seconds of all brokers, and the bytes and flushes of the machine's disks once all is synced. */
    static double[] usage() throws Exception {
        double[] sum = new double[3];
        for (String pid : pids) {
            String stat = Files.readString(Path.of("/proc", pid, "stat"));
            String[] fields = stat.substring(stat.lastIndexOf(')') + 2).split(" ");
            sum[0] += (Long.parseLong(fields[11]) + Long.parseLong(fields[12])) / 100.0;
        }
        new ProcessBuilder("sync").start().waitFor();
        for (String line : Files.readAllLines(Path.of("/proc/diskstats"))) {
            String[] fields = line.trim().split(" +");
            if (!Files.exists(Path.of("/sys/block", fields[2], "device"))) continue;
            sum[1] += Long.parseLong(fields[9]) * 512;
            // Linux counts flushes since 5.5.
            if (fields.length > 18) sum[2] += Long.parseLong(fields[18]);
        }
        return sum;
    }

    /** What each of so many records has cost since `before`. The flushes are those of 1,000 records. */
    static String costs(double[] before, long records) throws Exception {
        double[] after = usage();
        return String.format("\"cpu_us\": %f, \"disk_bytes\": %f, \"flushes\": %f",
            (after[0] - before[0]) * 1e6 / records, (after[1] - before[1]) / records, (after[2] - before[2]) * 1000 / records);
    }

    static void send(Producer<byte[], byte[]> producer, String topic) {
        ByteBuffer value = ByteBuffer.allocate(SIZE).putLong(System.nanoTime());
        while (value.position() < SIZE / 3) value.putLong(random.nextLong());
        byte[] key = ByteBuffer.allocate(4).putInt(random.nextInt()).array();
        producer.send(new ProducerRecord<>(topic, key, value.array()), (done, error) -> { if (error != null) failed.incrementAndGet(); });
    }

    static String flood(Producer<byte[], byte[]> producer) throws Exception {
        double[] before = usage();
        long began = System.nanoTime(), sent = 0;
        for (; System.nanoTime() - began < SECONDS * 1e9; sent++) send(producer, "flood");
        producer.flush();
        double seconds = (System.nanoTime() - began) / 1e9;
        return String.format("\"records_s\": %f, %s", sent / seconds, costs(before, sent));
    }

    static String steady(Producer<byte[], byte[]> producer, KafkaConsumer<byte[], byte[]> consumer) throws Exception {
        long[] delays = new long[RATE * SECONDS];
        FutureTask<Integer> reading = new FutureTask<>(() -> {
            int count = 0;
            for (long end = System.nanoTime() + (SECONDS + 60) * 1_000_000_000L; count < delays.length && System.nanoTime() < end; )
                for (var record : consumer.poll(Duration.ofMillis(100))) delays[count++] = System.nanoTime() - ByteBuffer.wrap(record.value()).getLong();
            return count;
        });
        new Thread(reading).start();
        double[] before = usage();
        long began = System.nanoTime();
        for (int i = 0; i < delays.length; i++) {
            LockSupport.parkNanos(began + i * 1_000_000_000L / RATE - System.nanoTime());
            send(producer, "steady");
        }
        if (reading.get() < delays.length) throw new IllegalStateException("records are missing");
        String costs = costs(before, delays.length);
        Arrays.sort(delays);
        return String.format("\"p50_ms\": %f, \"p99_ms\": %f, %s", delays[delays.length / 2] / 1e6, delays[delays.length * 99 / 100] / 1e6, costs);
    }

    public static void main(String[] args) throws Exception {
        Locale.setDefault(Locale.ROOT);
        pids = List.of(args).subList(1, args.length);
        Map<String, Object> common = Map.of("bootstrap.servers", args[0]);
        try (Admin admin = Admin.create(common)) {
            short replicas = (short) Math.min(3, pids.size());
            for (String topic : System.getProperty("runs").split(",")) {
                admin.createTopics(List.of(new NewTopic(topic, PARTITIONS, replicas))).all().get();
            }
        }
        Map<String, Object> writing = new HashMap<>(common);
        writing.put("compression.type", System.getProperty("compression", "lz4"));
        writing.put("buffer.memory", Long.getLong("buffer", 32L << 20));
        try (var producer = new KafkaProducer<>(writing, new ByteArraySerializer(), new ByteArraySerializer());
             var consumer = new KafkaConsumer<>(common, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            // Kafka creates its replicas after CreateTopics has returned. Records of a flood that begins earlier can time out.
            if (System.getProperty("runs").contains("flood")) {
                for (int i = 0; i < PARTITIONS; i++) producer.send(new ProducerRecord<>("flood", i, null, new byte[0])).get();
            }
            List<TopicPartition> all = new ArrayList<>();
            for (int i = 0; i < PARTITIONS; i++) all.add(new TopicPartition("steady", i));
            consumer.assign(all);
            consumer.seekToBeginning(all);
            System.out.println("{}");
            for (Scanner runs = new Scanner(System.in); runs.hasNextLine(); ) {
                String figures = runs.nextLine().equals("flood") ? flood(producer) : steady(producer, consumer);
                if (failed.get() > 0) throw new IllegalStateException(failed + " records failed");
                System.out.println("{" + figures + "}");
            }
        }
    }
}
