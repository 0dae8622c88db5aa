package norn;

import java.io.Reader;
import java.nio.file.*;
import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.AuthenticationException;
import org.apache.kafka.common.serialization.*;

/**
 * {@code TOPIC FILE...}: with the settings in each file, writes the file's name to partition 0 and reads it back. Prints "name ok", or
 * the name and the class of the failed login. With {@code test.renewals}, it goes on until both clients have renewed so many sessions.
 */
public final class Logins {
    public static void main(String[] args) throws Exception {
        for (String file : List.of(args).subList(1, args.length)) {
            var settings = new Properties();
            try (Reader reader = Files.newBufferedReader(Path.of(file))) {
                settings.load(reader);
            }
            String name = Path.of(file).getFileName().toString();
            try {
                roundtrips(settings, new TopicPartition(args[0], 0), name);
                System.out.println(name + " ok");
            } catch (AuthenticationException failed) {
                System.out.println(name + " " + failed.getClass().getSimpleName());
            }
        }
    }

    private static void roundtrips(Properties settings, TopicPartition partition, String value) throws Exception {
        int renewals = Integer.parseInt(settings.getProperty("test.renewals", "0"));
        settings.put("fetch.max.wait.ms", "20");
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            consumer.assign(List.of(partition));
            consumer.seek(partition, consumer.endOffsets(List.of(partition)).get(partition));
            try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
                do {
                    var sent = producer.send(new ProducerRecord<>(partition.topic(), 0, null, value));
                    var read = new ArrayList<String>();
                    while (read.isEmpty()) consumer.poll(Duration.ofMillis(100)).forEach(record -> read.add(record.value()));
                    sent.get();
                    if (!read.equals(List.of(value))) throw new IllegalStateException("read " + read);
                } while (Math.min(renewals(producer.metrics()), renewals(consumer.metrics())) < renewals);
            }
        }
    }

    private static double renewals(Map<org.apache.kafka.common.MetricName, ? extends org.apache.kafka.common.Metric> metrics) {
        return metrics.entrySet().stream()
                .filter(metric -> metric.getKey().name().equals("successful-reauthentication-total"))
                .mapToDouble(metric -> (double) metric.getValue().metricValue())
                .sum();
    }
}
