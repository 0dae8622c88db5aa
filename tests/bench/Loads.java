// A load at a fixed rate with Java's clients: keyed, incompressible records, acks=all, a replica on each broker, and a consumer at the
// end of the log. volumes.py runs it with the arguments BOOTSTRAP BROKER_PID,... DEVICE,... Each line of its input starts a run,
// which prints its figures as one line of JSON. The line is TOPIC PRODUCERS PARTITIONS RATE BYTES LINGER_MS LEAD_IN_S MEASURED_S.
// Latency counts from the time at which a record was due, so it includes the backlog of a producer that falls behind.
import java.io.*;
import java.nio.ByteBuffer;
import java.nio.file.*;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import java.util.concurrent.locks.LockSupport;
import java.util.stream.IntStream;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.*;

public class Loads {
    static final long SECOND_NS = 1_000_000_000L;
    static final int TIMEOUT_MS = 600_000;
    /** Producers that fall behind stop after this multiple of the planned time. */
    static final int OVERRUN = 2;

    static String bootstrap;
    static List<String> pids, devices;

    record Load(String topic, int producers, int partitions, int rate, int bytes, int lingerMs, int leadInS, int measuredS) {
        static Load parse(String line) {
            Scanner words = new Scanner(line);
            return new Load(words.next(), words.nextInt(), words.nextInt(), words.nextInt(), words.nextInt(), words.nextInt(),
                words.nextInt(), words.nextInt());
        }

        int seconds() {
            return leadInS + measuredS;
        }
    }

    /** The totals of all brokers and volumes. */
    record Usage(double cpuS, long writtenBytes, long writes) {
        static Usage afterSync() throws Exception {
            new ProcessBuilder("sync").start().waitFor();
            double cpuS = 0;
            for (String pid : pids) {
                String stat = Files.readString(Path.of("/proc", pid, "stat"));
                String[] fields = stat.substring(stat.lastIndexOf(')') + 2).split(" ");
                cpuS += (Long.parseLong(fields[11]) + Long.parseLong(fields[12])) / 100.0;
            }

            long writtenBytes = 0, writes = 0;
            for (String device : devices) {
                String[] fields = Files.readString(Path.of("/sys/block", device, "stat")).trim().split(" +");
                writtenBytes += Long.parseLong(fields[6]) * 512;
                // Linux counts an empty flush as a write too.
                writes += Long.parseLong(fields[4]) - Long.parseLong(fields[15]);
            }
            return new Usage(cpuS, writtenBytes, writes);
        }
    }

    /** Sends the load from the time `began`, and returns the number of records once all are acknowledged. */
    static int send(List<Producer<byte[], byte[]>> producers, Load load, long began) {
        Callback exitOnError = (metadata, error) -> {
            if (error == null) return;
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        };
        SplittableRandom random = new SplittableRandom(1);
        long deadline = began + OVERRUN * load.seconds() * SECOND_NS;
        int sent = 0;
        for (; sent < load.rate() * load.seconds() && System.nanoTime() < deadline; sent++) {
            // The records of one millisecond are due together.
            long due = began + sent * 1_000L / load.rate() * 1_000_000L;
            if (due > System.nanoTime()) LockSupport.parkNanos(due - System.nanoTime());

            byte[] value = new byte[load.bytes()];
            random.nextBytes(value);
            ByteBuffer.wrap(value).putLong(due);
            byte[] key = Arrays.copyOfRange(value, 8, 16);
            producers.get(sent % producers.size()).send(new ProducerRecord<>(load.topic(), key, value), exitOnError);
        }
        producers.forEach(Producer::flush);
        return sent;
    }

    /** Reads all records that are sent, and returns the sorted latencies of those that were due from the time `from` on. */
    static long[] read(KafkaConsumer<byte[], byte[]> consumer, Load load, Future<Integer> sent, long from) throws Exception {
        long[] latencies = new long[load.rate() * load.seconds()];
        int kept = 0, seen = 0;
        long deadline = System.nanoTime() + TIMEOUT_MS * 1_000_000L;
        while (!sent.isDone() || seen < sent.get()) {
            var records = consumer.poll(Duration.ofMillis(20));
            if (!records.isEmpty()) deadline = System.nanoTime() + TIMEOUT_MS * 1_000_000L;
            if (System.nanoTime() > deadline) throw new TimeoutException("no record arrives after the first " + seen);
            for (var record : records) {
                long due = ByteBuffer.wrap(record.value()).getLong();
                if (due >= from) latencies[kept++] = System.nanoTime() - due;
                seen++;
            }
        }
        return Arrays.stream(latencies, 0, kept).sorted().toArray();
    }

    static KafkaConsumer<byte[], byte[]> consumer(Load load) {
        Map<String, Object> config = Map.of("bootstrap.servers", bootstrap, "default.api.timeout.ms", TIMEOUT_MS);
        var consumer = new KafkaConsumer<>(config, new ByteArrayDeserializer(), new ByteArrayDeserializer());
        var partitions = IntStream.range(0, load.partitions()).mapToObj(index -> new TopicPartition(load.topic(), index)).toList();
        consumer.assign(partitions);
        partitions.forEach(consumer::position);
        return consumer;
    }

    static Producer<byte[], byte[]> producer(Load load) {
        // With the default buffer, a producer to thousands of partitions runs out of batches.
        Map<String, Object> config = Map.of("bootstrap.servers", bootstrap, "linger.ms", load.lingerMs(), "buffer.memory", 256 << 20,
            "delivery.timeout.ms", TIMEOUT_MS, "max.block.ms", TIMEOUT_MS);
        var producer = new KafkaProducer<>(config, new ByteArraySerializer(), new ByteArraySerializer());
        producer.partitionsFor(load.topic());
        return producer;
    }

    static String measure(Load load) throws Exception {
        var consumer = consumer(load);
        var producers = IntStream.range(0, load.producers()).mapToObj(index -> producer(load)).toList();

        Usage before = Usage.afterSync();
        long began = System.nanoTime();
        var sending = CompletableFuture.supplyAsync(() -> send(producers, load, began));
        long[] latencies = read(consumer, load, sending, began + load.leadInS() * SECOND_NS);
        double seconds = (System.nanoTime() - began) / 1e9;
        Usage after = Usage.afterSync();
        producers.forEach(Producer::close);
        consumer.close();

        int records = sending.get();
        double bytes = (double) records * load.bytes();
        Map<String, Double> figures = new LinkedHashMap<>();
        figures.put("mb_s", bytes / 1e6 / seconds);
        // A broker that is far too slow gets no record beyond the lead-in.
        if (latencies.length > 0) {
            figures.put("p50_ms", latencies[latencies.length / 2] / 1e6);
            figures.put("p99_ms", latencies[(int) (latencies.length * 0.99)] / 1e6);
        }
        figures.put("cpu_us", (after.cpuS() - before.cpuS()) * 1e6 / records);
        figures.put("write_amplification", (after.writtenBytes() - before.writtenBytes()) / bytes / devices.size());
        figures.put("writes_s", (after.writes() - before.writes()) / seconds / devices.size());

        StringJoiner json = new StringJoiner(", ", "{", "}");
        figures.forEach((name, value) -> json.add("\"" + name + "\": " + value));
        return json.toString();
    }

    public static void main(String[] args) throws Exception {
        bootstrap = args[0];
        pids = List.of(args[1].split(","));
        devices = List.of(args[2].split(","));
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        try (Admin admin = Admin.create(Map.of("bootstrap.servers", bootstrap, "default.api.timeout.ms", TIMEOUT_MS,
                "request.timeout.ms", TIMEOUT_MS))) {
            for (String line; (line = input.readLine()) != null; ) {
                Load load = Load.parse(line);
                admin.createTopics(List.of(new NewTopic(load.topic(), load.partitions(), (short) pids.size()))).all().get();
                // Brokers create their logs after the response, and remove those of the previous run.
                Thread.sleep(3000 + 10L * load.partitions());
                String figures = measure(load);
                admin.deleteTopics(List.of(load.topic())).all().get();
                System.out.println(figures);
            }
        }
    }
}
