import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Future;
import java.util.stream.IntStream;
import org.apache.kafka.clients.consumer.Consumer;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.IntegerDeserializer;
import org.apache.kafka.common.serialization.IntegerSerializer;

/** One run of an application, with its clients, input and checks. Its name is also that of its topic and its group. */
record Scenario(String name, String protocol, boolean hasMistake) {
    static final int PARTITIONS = 3;
    /** Each application handles the numbers below this one. */
    static final int RECORDS = 60;
    private static final Duration POLL = Duration.ofMillis(100);
    private static final int END = -1;
    private static final int WORK_MS = 30;

    private Map<String, Object> connection() {
        var settings = new HashMap<String, Object>();
        settings.put("bootstrap.servers", System.getenv("KAFKA_BOOTSTRAP_SERVERS"));
        settings.put("client.id", name);
        // Metrics take much of the CPU time of so short a run.
        settings.put("metric.reporters", "");
        settings.put("enable.metrics.push", false);
        return settings;
    }

    KafkaProducer<Integer, Integer> producer(Map<String, Object> overrides) {
        var settings = connection();
        settings.putAll(overrides);
        return new KafkaProducer<>(settings, new IntegerSerializer(), new IntegerSerializer());
    }

    KafkaConsumer<Integer, Integer> consumer() {
        var settings = connection();
        settings.put("group.id", name);
        settings.put("group.protocol", protocol);
        settings.put("auto.offset.reset", "earliest");
        settings.put("enable.auto.commit", false);
        settings.put("max.poll.records", 1);
        if (protocol.equals("classic")) {
            // The applications would otherwise end before their second heartbeat.
            settings.put("heartbeat.interval.ms", 300);
            settings.put("session.timeout.ms", 10_000);
        }
        return new KafkaConsumer<>(settings, new IntegerDeserializer(), new IntegerDeserializer());
    }

    /**
     * When a leader changes, a KIP-848 consumer of Kafka 4.3 can invalidate a position on its own thread while a poll advances it.
     * Polling again skips nothing only because a poll collects a single record here. Otherwise seek back to the last processed ones.
     */
    ConsumerRecords<Integer, Integer> poll(Consumer<Integer, Integer> consumer) {
        try {
            return consumer.poll(POLL);
        } catch (IllegalStateException error) {
            if (!"Cannot set a new position without a valid current position".equals(error.getMessage())) {
                throw error;
            }
            System.out.println(name + ": will poll again: " + error);
            return ConsumerRecords.empty();
        }
    }

    void writeInput() throws Exception {
        try (var producer = producer(Map.of())) {
            var results = new ArrayList<Future<?>>();
            for (int number = 0; number < RECORDS; number++) {
                results.add(producer.send(recordOf(name, number)));
            }
            awaitAll(results);
        }
    }

    /** Appends a last record to each partition, and reads up to it. End offsets could lag behind what was acknowledged. */
    List<Integer> readAll(String topic) throws Exception {
        try (var producer = producer(Map.of())) {
            for (int partition = 0; partition < PARTITIONS; partition++) {
                producer.send(new ProducerRecord<>(topic, partition, null, END)).get();
            }
        }

        var settings = connection();
        settings.put("auto.offset.reset", "earliest");
        settings.put("isolation.level", "read_committed");
        var numbers = new ArrayList<Integer>();
        try (var consumer = new KafkaConsumer<>(settings, new IntegerDeserializer(), new IntegerDeserializer())) {
            consumer.assign(partitionsOf(topic));
            while (Collections.frequency(numbers, END) < PARTITIONS) {
                consumer.poll(POLL).forEach(record -> numbers.add(record.value()));
            }
        }
        numbers.removeIf(number -> number == END);
        return numbers;
    }

    static List<TopicPartition> partitionsOf(String topic) {
        return IntStream.range(0, PARTITIONS).mapToObj(partition -> new TopicPartition(topic, partition)).toList();
    }

    static ProducerRecord<Integer, Integer> recordOf(String topic, int number) {
        return new ProducerRecord<>(topic, number % PARTITIONS, null, number);
    }

    static void awaitAll(List<Future<?>> results) throws Exception {
        for (var result : results) {
            result.get();
        }
    }

    /** Takes the time of a call to another service. */
    static void work() throws InterruptedException {
        Thread.sleep(WORK_MS);
    }

    static void checkAtLeastOnce(List<Integer> numbers) {
        var lost = IntStream.range(0, RECORDS).boxed().filter(number -> !numbers.contains(number)).toList();
        if (!lost.isEmpty()) {
            throw new AssertionError("lost: " + lost);
        }
    }

    static void checkExactlyOnce(List<Integer> numbers) {
        var duplicated = numbers.stream().distinct().filter(number -> Collections.frequency(numbers, number) > 1).toList();
        if (!duplicated.isEmpty()) {
            throw new AssertionError("duplicated: " + duplicated);
        }
        checkAtLeastOnce(numbers);
    }
}
