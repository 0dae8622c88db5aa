package norn;

import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;

/** {@code BOOTSTRAP TOPIC...}: reads partition 0 of each topic until its position is the end, and prints "topic offset key value". */
public final class ReadToEnd {
    public static void main(String[] args) {
        Map<String, Object> config = Map.of(ConsumerConfig.BOOTSTRAP_SERVERS_CONFIG, args[0], ConsumerConfig.FETCH_MAX_WAIT_MS_CONFIG, 20);
        try (var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            for (String topic : List.of(args).subList(1, args.length)) {
                var partition = new TopicPartition(topic, 0);
                consumer.assign(List.of(partition));
                consumer.seekToBeginning(List.of(partition));
                long end = consumer.endOffsets(List.of(partition)).get(partition);
                while (consumer.position(partition) < end)
                    for (var record : consumer.poll(Duration.ofMillis(100)))
                        System.out.println(topic + " " + record.offset() + " " + record.key() + " " + record.value());
            }
        }
    }
}
